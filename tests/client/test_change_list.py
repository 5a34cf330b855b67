"""The change list's rare entries and clusters. tests/cli/test_changes.py runs the commands against a broker."""

from types import SimpleNamespace
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from kbroker.client.change_list.entries import NoChangeList, describe_changes, gaps_of, request_for
from kbroker.client.change_list.reverts import Kept, revert_of
from kbroker.client.change_list.wording import details_of, title_of
from kbroker.client.commands import DEFAULT_CLUSTER
from kbroker.client.trash.offsets import DeletedGroup
from kbroker.protocol.messages import OWN_FEATURE
from kbroker.protocol.messages.changes import (
    HIDDEN,
    ChangedValue,
    ChangeEntry,
    DescribeChangesResponse,
    QuotaEntityPart,
)

NOTHING_KEPT = Kept({}, [])


def value(name, old, new, kind="config", partition=-1):
    return ChangedValue(
        kind=kind, name=name, partition=partition, old=old, new=new, is_hidden=HIDDEN in (old, new)
    )


def entry(title, *values, **fields):
    action, subject, name = title.split(" ")
    return ChangeEntry(
        action=action, resource_type=subject, resource_name=name, values=list(values), **fields
    )


def reverted(change, kept=NOTHING_KEPT):
    revert = revert_of(change, kept, DEFAULT_CLUSTER)
    return revert.commands, " | ".join(revert.notes)


def test_a_secret_is_unset_if_it_was_not_set_and_otherwise_named():
    added, replaced = value("a.password", None, HIDDEN), value("b.password", HIDDEN, HIDDEN)
    note = "the old value of b.password is not recorded, because it may be a secret"

    assert (["kbroker config set broker 1 --unset a.password"], note) == reverted(
        entry("alter broker 1", added, replaced)
    )
    assert ([], note) == reverted(entry("alter broker 1", replaced))


def test_the_mark_of_a_restore_is_never_reverted():
    assert ([], "") == reverted(
        entry("alter topic t", value("kbroker.restore.source", None, "replaced", "mark"))
    )


def test_an_empty_old_value_is_set_and_not_unset():
    change = entry("alter topic t", value("cleanup.policy", "", "delete"))

    assert (["kbroker config set topic t cleanup.policy="], "") == reverted(change)
    assert ['cleanup.policy: "" -> delete'] == details_of(change)


@pytest.mark.parametrize(
    "change",
    [
        entry("alter group g\0x", value("a", "1", "2")),
        entry("alter group g", value("a", "1\0x", "2")),
        entry("alter group g", value("a", "1", "2"), is_name_cut=True),
        entry(
            "alter quota q",
            value("a", "1", "2"),
            entity=[QuotaEntityPart(entity_type="user", entity_name="u\0x")],
        ),
    ],
)
def test_no_command_is_shown_that_would_act_on_a_shorter_name_or_value(change):
    assert ([], "no command is shown, because a name is too long or a shell cannot pass it") == reverted(
        change
    )


@pytest.mark.parametrize("name", ["*", "<default>", "User:a"])
def test_a_quota_that_the_command_line_refuses_gets_a_note(name):
    entity = [QuotaEntityPart(entity_type="user", entity_name=name)]

    commands, note = reverted(
        entry("alter quota q", value("request_percentage", "1", "2", "quota"), entity=entity)
    )

    assert ([], True) == (commands, "kafka-configs.sh" in note)


def test_omitted_values_and_merged_requests_are_stated():
    change = entry("reset-offsets group g", value("t", "5", "1", "offset", 0), omitted=2, requests=3)

    assert ["offset of t-0: 5 -> 1", "2 values not recorded", "merged from 3 requests"] == details_of(change)
    assert "2 values did not fit into the entry, and cannot be reverted" == reverted(change)[1]


def test_a_config_that_only_kafkas_tool_can_set_gets_that_tools_command():
    change = entry("alter client-metrics m", value("match", "a=b,c=d", None), value("interval.ms", None, "1"))

    assert reverted(change)[1].endswith(
        "kafka-configs.sh --alter --entity-type client-metrics --entity-name=m '--add-config=match=[a=b,c=d]' "
        "--delete-config=interval.ms"
    )


def test_a_deleted_share_group_does_not_come_back_as_a_consumer_group():
    commands, note = reverted(entry("delete group g", value("t", "5", None, "share-offset", 0)))

    assert ([], True) == (commands, "start the share group's consumers" in note)


@pytest.mark.parametrize(
    ("name", "deleted_ms", "is_same"), [("g", 99_000, True), ("g", 1, False), ("h", 99_000, False)]
)
def test_a_deleted_group_is_not_restored_from_another_deletion(name, deleted_ms, is_same):
    topics = [SimpleNamespace(name="t", partitions=[SimpleNamespace(partition=0, offset=5)])]
    change = entry("delete group g", value("t", "5", None, "offset", 0), time_ms=100_000)

    [command], _ = reverted(change, Kept({}, [DeletedGroup(name, deleted_ms, 0, topics, False)]))

    assert is_same == command.startswith("kbroker trash restore g")


def kept_from(*firsts):
    parts = [SimpleNamespace(first=first) for first in firsts]
    return Kept({"t": SimpleNamespace(name="t", id=UUID(int=1), parts=parts)}, [])


@pytest.mark.parametrize(
    ("kept", "count", "words"),
    [
        (kept_from(2, 2), 1, "the records come back"),
        (kept_from(2, 3), 1, "only some of the records come back"),
        (kept_from(2), 1, "only some of the records come back"),
        (kept_from(5, 5), 0, "the trash does not have these records"),
        (Kept(None, []), 0, "the brokers did not say"),
    ],
)
def test_deleted_records_are_promised_only_as_far_as_the_trash_has_them(kept, count, words):
    cuts = (value("", "2", "5", "log-start", partition) for partition in (0, 1))

    commands, note = reverted(entry("delete-records topic t", *cuts), kept)

    assert (count, True) == (len(commands), note.startswith(words))


def test_only_a_change_of_retention_points_to_deleted_records():
    assert (
        "kbroker trash restore t --id"
        in reverted(entry("alter topic t", value("retention.ms", "9", "1")), kept_from(0))[1]
    )
    assert "" == reverted(entry("alter topic t", value("flush.ms", "9", "1")), kept_from(0))[1]


def test_an_entry_of_a_later_version_is_shown_as_it_is():
    change = entry("rotate key k", value("", "1", "2", "generation"))

    assert ("rotate key k", ["generation: 1 -> 2"], ([], "")) == (
        title_of(change),
        details_of(change),
        reverted(change),
    )


def cluster_of(*responses, features=(OWN_FEATURE,)):
    """Return a cluster whose brokers give these responses. None stands for a broker without the API."""

    async def ask_each(nodes, ask):
        return {node: await ask(node) for node in nodes}

    return SimpleNamespace(
        brokers=dict.fromkeys(range(len(responses))),
        send_if_offered=AsyncMock(side_effect=lambda _, node: responses[max(node, 0)]),
        any=AsyncMock(return_value=SimpleNamespace(features=features)),
        metadata=AsyncMock(),
        ask_each=ask_each,
    )


async def test_a_broker_that_is_old_or_has_no_quorum_is_passed_over():
    outdated, current = (
        DescribeChangesResponse(may_be_outdated=True),
        DescribeChangesResponse(old_brokers=[0, 3]),
    )

    assert current is await describe_changes(cluster_of(None, outdated, current), request_for())
    assert current is await describe_changes(cluster_of(outdated, current), request_for())
    assert outdated is await describe_changes(cluster_of(outdated, None), request_for())
    assert ["have no quorum" in gap for gap in gaps_of(outdated)] == [True]
    assert [gap.endswith("upgrade or remove brokers 0, 3") for gap in gaps_of(current)] == [True]


@pytest.mark.parametrize(
    ("features", "words"), [((), "are not kbroker"), ((OWN_FEATURE,), "older than kbroker 0.26")]
)
async def test_a_cluster_without_the_list_is_named(features, words):
    with pytest.raises(NoChangeList, match=words):
        await describe_changes(cluster_of(None, None, features=features), request_for())
