"""Hints and warnings of the command line never lead to a deletion, and name what was meant."""

import pytest


@pytest.mark.parametrize(
    "words, hint, harmful",
    [
        (["apply", "f", "--preview"], "--dry-run to show the plan", "--prune"),
        (["apply", "f", "--prefix"], "No such option", "--prune"),
        (["apply", "f", "--allow-create"], "No such option", "--allow-delete"),
        (["apply", "f", "--purne"], "--prune", "--allow-delete"),
        (["apply", "f", "--no-prune"], "No such option", "'--prune"),
        (
            ["config", "get", "broker", "0", "log.retention.days"],
            "config get broker 0 --all` to list all configs",
            "did you mean",
        ),
        (["config", "set", "broker", "default", "a=b"], '"" for the cluster-wide default', "--unset"),
    ],
)
def test_a_name_that_deletes_is_proposed_only_for_a_slip(cli, words, hint, harmful):
    said = cli(*words, code=None).err

    assert (True, False) == (hint in said, harmful in said), said


def test_a_header_with_a_colon_gets_a_hint_at_the_equals_sign(cli, topic):
    assert "use -H source=web" in cli("consume", topic, "-e", "-H", "source:web").err


def test_more_partitions_get_a_warning_only_for_a_compacted_topic(cli, topic):
    assert "is compacted" not in cli("topic", "alter", topic, "-p", 4).err
    assert "is compacted" in cli("topic", "alter", topic, "-p", 5, "-c", "cleanup.policy=compact").err
