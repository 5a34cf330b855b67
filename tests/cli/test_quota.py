"""`kbroker quota`."""

import shlex

import pytest

from kbroker.testing import Broker
from tests.support.peers import ROOT
from tests.support.shown_commands import commands_in


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def quota(cli):
    return lambda line, code=0: cli("quota", *shlex.split(line), code=code)


def test_limits_of_each_kind_of_entity_are_listed_as_export_writes_them(quota, cli):
    quota("set --ip 192.0.2.7 connection_creation_rate=5")
    quota("set --default-client-id request_percentage=12.5")
    quota("set --user 'CN=ann, O=shop' consumer_byte_rate=1e7")
    said = quota("set --default-user --client-id app producer_byte_rate=1024").out

    assert "set producer_byte_rate=1024 (1.0 KiB/s) of the default user with client id app\n" == said
    assert [
        ["<default>", "app", "-", "producer_byte_rate", "1024"],
        ["CN=ann, O=shop", "-", "-", "consumer_byte_rate", "10000000"],
        ["-", "<default>", "-", "request_percentage", "12.5"],
        ["-", "-", "192.0.2.7", "connection_creation_rate", "5"],
    ] == quota("list").rows
    (listed,) = quota("list --client-id app -o json").json
    assert {"entity": {"user": None, "client-id": "app"}, "limits": {"producer_byte_rate": 1024}} == listed
    assert listed in cli("export").json["quotas"]


def test_a_removal_takes_only_the_named_limits_of_exactly_its_entity(quota):
    quota("set --user ann producer_byte_rate=1 consumer_byte_rate=2")
    quota("set --user ann request_percentage=3")
    quota("set --user ann --client-id app producer_byte_rate=4")

    assert (
        "has no controller_" in quota("remove --user ann request_percentage controller_mutation_rate", 1).err
    )
    quota("remove --user ann producer_byte_rate")
    assert "removed consumer_byte_rate, request_percentage of user ann\n" == quota("remove --user ann").out

    assert [["ann", "app", "-", "producer_byte_rate", "4"]] == quota("list").rows
    assert "user ann has no limit" in quota("remove --user ann", code=1).err


def test_byte_rates_take_units_and_a_pipe_gets_the_number(quota):
    quota("set --user ann producer_byte_rate=10MiB consumer_byte_rate=1.5MB/s")

    assert ["1572864", "10485760"] == [row[-1] for row in quota("list").rows]


def test_a_name_with_a_star_is_set_with_a_warning(quota):
    assert "app-* is not treated as a pattern" in quota("set --client-id 'app-*' producer_byte_rate=1").err


def test_a_mistake_is_named_and_sets_nothing(quota):
    mistakes = {
        "producer_byte_rate=1": "no entity was specified",
        "--user '' producer_byte_rate=1": "To select the default, use --default-user",
        "--user ann --default-user producer_byte_rate=1": "specify either",
        "--user User:ann producer_byte_rate=1": "do not use the User: prefix",
        "--user ann --default-ip producer_byte_rate=1": "an IP address cannot be combined with a user",
        "--user ann producer-byte-rate=1": "did you mean producer_byte_rate?",
        "--user ann connection_creation_rate=1": "Specify --ip",
        **{
            f"--user ann producer_byte_rate={text}": "above 0, or a size such as 10MiB"
            for text in ("1h", "0", "0MiB", "nan", "inf", "")
        },
        "--user ann request_percentage=1MB": "without a unit",
        "--user ann producer_byte_rate=1.000": "without a thousands separator",
        "--user '*' producer_byte_rate=1": "--default-user to limit each user",
        "--client-id '*' producer_byte_rate=1": "--default-client-id to limit each client id",
    }
    for line, said in mistakes.items():
        assert said in quota(f"set {line}", code=2).err

    assert "fractional" in quota("set --user ann request_percentage=1 producer_byte_rate=1.5", code=1).err
    assert [] == quota("list").rows


def test_the_commands_of_the_manual_leave_one_default(quota, cli):
    for command, _ in commands_in((ROOT / "docs/quotas.md").read_text()):
        cli(*shlex.split(command)[1:])

    assert [["<default>", "-", "-", "request_percentage", "50"]] == quota("list").rows
