"""A promotion that would migrate a group without the topics that hold its state."""

import re

import pytest

from tests.support.mirrors import commit, run

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("choice", ["--topic", "--exclude-group", "--exclude"])
def test_a_group_is_promoted_without_its_changelogs_only_as_the_refusal_suggests(old, new, mirror, choice):
    own = ["app-counts-changelog", "app-sums-repartition"]
    for topic in "t", *own, "stranger-counts-changelog":
        old.produce(topic, "a")
    commit(old, "app", 1)
    mirror("follow", "--once", "--topic", "t")

    for options in ([], ["--dry-run"], ["--exclude", own[0]]):
        refusal = " ".join(mirror("promote", "--topic", "t", *options, code=1).stderr.split())
        assert own["--exclude" in options :] == re.findall(r"has state in the topic ([\w-]+)", refusal)
    assert "following" in run(new, "mirror", "status", "--topic", "t").stdout

    refusal = " ".join(mirror("promote", "--topic", "t", code=1).stderr.split())
    advice = re.findall(rf"({choice}) ([\w-]+)", refusal)
    mirror("promote", "--topic", "t", *(word for pair in advice for word in pair))

    assert (own if choice == "--topic" else []) == [each for each in own if each in new.topics()]
    assert "following" not in run(new, "mirror", "status").stdout


def test_a_changelog_that_an_earlier_stage_has_promoted_is_not_left_behind(old, new, mirror):
    for topic in "t", "app-counts-changelog":
        old.produce(topic, "a")
    commit(old, "app", 1)
    mirror("follow", "--once")
    mirror("promote", "--topic", "t", code=1)

    mirror("promote", "--topic", "app-counts-changelog")
    mirror("promote", "--topic", "t")

    assert {("t", 0): 1} == new.committed_offsets("app")
