"""ACLs for networks: as version 0.5.1 stored and ignored them, and as 0.6.0 stores them at feature level 10.

python -m tests.released.test_network_acls NAME    writes that archive, with the installed version
"""

from __future__ import annotations

import signal
import sys
from functools import partial

import pytest

from tests.released import archives
from tests.released.served import Served
from tests.released.written import LARGE, THROTTLED, TOPIC, Writer

FOLDER = "7/network-acls"
METADATA, CREATE_ACLS, DELETE_ACLS = 3, 30, 31
ALL, LITERAL, DENY, ALLOW, ANY, DENIED = 2, 3, 2, 3, 1, 29
OPTIONS = (
    *("--set", "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    *("--set", "allow.everyone.if.no.acl.found=true"),
)
ACLS = [("allowed", "127.0.0.0/8", ALLOW), ("denied", "*", ALLOW), ("denied", "127.0.0.0/8", DENY)]
MALFORMED = [("closed", "127.0.0.0/33", ALLOW), ("closed", "", ALLOW)]


def denied(wire):
    topics = [{"name": name} for name in ("allowed", "closed", "denied")]
    told = wire.ask(METADATA, 9, topics=topics, allow_auto_topic_creation=False).topics
    return [each.name for each in told if each.error_code == DENIED]


def delete_all(wire):
    anything = dict.fromkeys(
        ("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY
    )
    anything |= dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    [result] = wire.ask(DELETE_ACLS, 3, filters=[anything]).filter_results
    return [[each.resource_name, each.host, each.permission_type] for each in result.matching_acls]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ignored", "killed", "snapshot"])
def test_the_acls_for_networks_of_a_release_hold_and_can_be_deleted(tmp_path, name):
    data, stored = archives.unpack(f"{FOLDER}/{name}", tmp_path)

    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        assert ["closed"] * (name == "ignored") + ["denied"] == denied(wire)
        assert stored == delete_all(wire)
        assert [] == denied(wire)

    named = [line for line in broker.log.read_text().splitlines() if "permission for a network" in line]
    assert [True] * (name == "ignored") == ["127.0.0.0/8" in line and "allowed" in line for line in named]


def write(name, folder):
    acls = ACLS + MALFORMED * (name == "ignored")
    common = {
        "resource_type": TOPIC,
        "resource_pattern_type": LITERAL,
        "principal": "User:*",
        "operation": ALL,
    }
    creations = [
        common | {"resource_name": topic, "host": host, "permission_type": kind} for topic, host, kind in acls
    ]
    with Served(folder / "data", *OPTIONS, stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        assert not any(each.error_code for each in wire.ask(CREATE_ACLS, 3, creations=creations).results)
        writer = Writer(wire)
        writer.create("plain", 1, {})
        while name == "snapshot" and not list(folder.glob("data/cluster/snapshot.*")):
            writer.configure(TOPIC, "plain", dict.fromkeys(THROTTLED, LARGE))
    for reserve in folder.glob("data/disk.reserve*"):  # random bytes, which each start makes anew
        reserve.unlink()
    return acls


if __name__ == "__main__":
    archives.keep_folder(
        archives.FOLDER / FOLDER / f"{sys.argv[1]}.tar.xz", partial(write, sys.argv[1]), ["data"]
    )
