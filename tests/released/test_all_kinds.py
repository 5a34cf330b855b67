"""The second promise for brokers and clusters of three releases, with many kinds of state at once."""

from __future__ import annotations

import pytest

from tests.released import archives, share
from tests.released import newer_contents as newer
from tests.released.checks import assert_same, repeat_last_batches, write_more
from tests.released.cluster_contents import cluster_contents, retried
from tests.released.commands import Commands
from tests.released.contents import contents
from tests.released.newer_contents import TRANSACTION, checked, coordinator_of, leader_of
from tests.released.served import Served
from tests.released.three_brokers import Leaders, opened, write_as
from tests.support.long import long_except

pytestmark = pytest.mark.slow

RELEASES = [(6, "b8c787d"), (9, "955dba7a"), (11, "427a4603")]
END_TXN = 26
KAFKAS_NAMES = {"_AUTHENTICATION": "SASL_AUTHENTICATION_FAILED"}  # the expectations have librdkafka's
# The stored members send no heartbeats, and must outlast a slow start.
SESSIONS = {
    f"group.{kind}.{bound}session.timeout.ms": 600_000
    for kind in ("consumer", "share")
    for bound in ("", "max.")
}


@pytest.mark.parametrize(("version", "commit"), RELEASES)
@pytest.mark.parametrize("end", ["clean", "killed"])
def test_a_released_broker_has_every_kind_of_state_and_goes_on_with_it(end, version, commit, tmp_path):
    data, expected = archives.unpack(f"{version}/data-{commit}-{end}", tmp_path)
    options = [f"--set={name}={value}" for name, value in SESSIONS.items()]

    with Served(data, *options) as broker, broker.wire() as wire:
        assert_all_is_there(expected, contents(wire), [wire], broker.address)
        go_on(expected, [wire])


# CI opens a killed cluster of each format, and a stopped one of the newest.
CLUSTERS = [(end, *release) for end in ("killed", "clean") for release in RELEASES]


@pytest.mark.parametrize("late", long_except([None, 0, 1, 2], None))
@pytest.mark.parametrize(("end", "version", "commit"), long_except(CLUSTERS, *CLUSTERS[:3], CLUSTERS[-1]))
def test_a_released_cluster_has_every_kind_of_state_and_goes_on_with_it(end, version, commit, late, tmp_path):
    data, expected = archives.unpack(f"{version}/cluster-{commit}-{end}", tmp_path)
    logins = expected.pop("logins")

    with opened(data, len(expected["brokers"]), late=late, **SESSIONS) as (cluster, wires):
        assert_all_is_there(expected, cluster_contents(wires), wires, cluster.bootstrap_servers)
        go_on(expected, wires)
        outcomes = [write_as(cluster, *login) for *login, _ in logins]
        assert [KAFKAS_NAMES.get(outcome, outcome) for *_, outcome in logins] == outcomes

    # Broker 2 has missed a tombstone of `keys`, and is the only one that may set a replica aside.
    strays = {(path.parent.name, path.name.partition(".")[0]) for path in data.glob("*/*-stray")}
    assert strays <= {("broker-2", "keys-0")}


def assert_all_is_there(expected, found, wires, address):
    """Compare everything that can be read without a change."""
    stored = expected["newer"]
    found["groups"] = {name: each for name, each in found["groups"].items() if name not in stored["groups"]}
    found["producers"] = [each for each in found["producers"] if each["topic"] == "producers"]
    found["newer"] = {
        "brokers": {each["id"]: each["state"] for each in status_of(address)["brokers"]},
        "transactions": retried(lambda: newer.transactions(wires)),
        "groups": retried(lambda: newer.groups(wires)),
        "committed": committed_records(wires, stored["committed"]),
    }
    read_now = {kind: each for kind, each in stored.items() if kind not in ("pending", "deliveries")}
    assert_same(expected | {"newer": read_now}, found)


def status_of(address):
    return retried(lambda: Commands(address).json("cluster status -o json"))


def committed_records(wires, partition_names):
    return retried(
        lambda: {
            partition_name: newer.committed_records(wires, partition_name)
            for partition_name in partition_names
        }
    )


def go_on(expected, wires):
    """Continue as the share consumers, idempotent producers and transactional producers of the release would."""
    assert expected["newer"]["deliveries"] == deliveries_to_a_new_member(wires)
    repeat_last_batches(expected, Leaders(wires))
    end_open_transactions(expected, wires)
    ledger = expected["newer"]["committed"]  # its ends have moved by the markers
    others = {
        partition_name: each
        for partition_name, each in expected["records"].items()
        if partition_name not in ledger
    }
    write_more(expected | {"records": others}, Leaders(wires))


def deliveries_to_a_new_member(wires):
    topic_id = share.join(coordinator_of(wires, "workers"), "new")
    acquired = share.fetch(leader_of(wires, ("jobs", 0)), "new", topic_id)
    return [[offset, count] for first, last, count in acquired for offset in range(first, last + 1)]


def end_open_transactions(expected, wires):
    """Commit one and abort the other. Only the records and the offset of the first may count then."""
    stored = expected["newer"]
    for name, commit in (("open-to-commit", True), ("open-to-abort", False)):
        producer = {field: stored["transactions"][name][field] for field in ("producer_id", "producer_epoch")}
        coordinator = coordinator_of(wires, name, TRANSACTION)
        checked(coordinator.ask(END_TXN, 3, transactional_id=name, committed=commit, **producer))
    ended = {
        "records": {
            partition_name: [
                each
                for each in expected["records"][partition_name]
                if each[4].startswith(("committed", "open-to-commit"))
            ]
            for partition_name in stored["committed"]
        },
        "offsets": {
            "open-to-commit": stored["pending"]["open-to-commit"],
            "open-to-abort": expected["groups"]["open-to-abort"]["offsets"]["orders:0"][0],
        },
        "states": {"open-to-commit": "CompleteCommit", "open-to-abort": "CompleteAbort"},
    }

    def read():
        return {
            "states": {name: newer.transactions(wires)[name]["state"] for name in stored["pending"]},
            "records": committed_records(wires, stored["committed"]),
            "offsets": {
                name: newer.committed_offsets(wires, name)["orders", 0] for name in stored["pending"]
            },
        }

    retried(lambda: assert_same(ended, read()))
