"""What the client concludes from the coordinator's responses about the reset of a running group. No broker runs here."""

import asyncio
from types import SimpleNamespace

import pytest

from kbroker.client.admin.positions import END
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ApiMissing, ClientError, Disconnected
from kbroker.client.progress import reset_outcomes, running_resets
from kbroker.client.progress.reset_outcomes import Move, Started, outcome_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import own
from kbroker.protocol.messages.own import ResetState

OLD, NEW = 5, 8
# The first partition is always verified, and shares its index with the second.
GOOD, TESTED = ("t", 0), ("u", 0)
HOLDER = own.ResetMember(member_id="a")
VERIFIED = {"is_fetched": True, "first_commit": NEW + 1}


class Coordinator(Cluster):
    """A client that is its own connection to the coordinator, and gives the `responses` in turn.

    None stands for a coordinator without the API. `offsets` are the group's committed offsets.
    """

    def __init__(self):
        super().__init__([])
        self.responses, self.requests, self.offsets = [], [], {GOOD: NEW}
        self.started = Started("g", "00", dict.fromkeys([GOOD, TESTED], Move(OLD, NEW)))

    async def coordinator(self, group, *, patient=False):
        return self

    def offers(self, api):
        return False

    async def metadata(self, topics):
        pass

    async def ask(self, request, **options):
        self.requests.append(request)
        if isinstance(response := self.responses.pop(0), Exception):
            raise response
        if response is None:
            raise ApiMissing("the API is not supported")
        return response

    async def committed(self, group, tps):
        return {tp: SimpleNamespace(offset=at) for tp, at in self.offsets.items() if at is not None}

    def poll(self, response):
        self.responses.append(response)
        return asyncio.run(outcome_of(self, self.started))


@pytest.fixture
def coordinator(monkeypatch):
    async def describe_group(*_):
        return SimpleNamespace(members=[], group_state="Stable")

    async def no_transactions(*_):
        return set()

    monkeypatch.setattr(reset_outcomes, "committed", Coordinator.committed)
    monkeypatch.setattr(reset_outcomes, "describe_group", describe_group)
    monkeypatch.setattr(reset_outcomes, "pending_in_transactions", no_transactions)
    return Coordinator()


def response(state, **fields):
    return own.ResetRunningGroupResponse(state=state, **fields)


def written(**fields):
    plain = {"offset": NEW, "old_offset": OLD, "first_commit": -1, "conflicting_commit": -1, "holder": HOLDER}
    partitions = [
        own.ResetPartition(topic=topic, partition=at, **plain | more)
        for (topic, at), more in ((GOOD, VERIFIED), (TESTED, fields))
    ]
    return response(ResetState.WRITTEN, partitions=partitions)


@pytest.mark.parametrize(
    ("fields", "is_final", "result"),
    [
        (VERIFIED, True, "verified"),
        ({"is_fetched": True}, False, "verified"),
        ({}, False, "unfetched"),
        ({"holder": None, "former_holder": HOLDER}, False, "unfetched"),
        ({"holder": None}, True, "unfetched"),
        ({"conflicting_commit": NEW + 1}, True, "overwritten"),
        (VERIFIED | {"conflicting_commit": 0}, True, "overwritten"),
    ],
)
def test_a_reset_is_verified_only_when_every_partition_is_settled_and_verified(
    coordinator, fields, is_final, result
):
    outcome = coordinator.poll(written(**fields))

    assert (is_final, result) == (outcome.is_final, outcome.partitions[TESTED].result)
    assert [fields == VERIFIED] * 2 == [outcome.is_verified, "was reset" in outcome.summary]


def test_a_partition_without_a_holder_is_waited_for_while_the_group_rebalances(coordinator, monkeypatch):
    async def rebalancing(*_):
        return SimpleNamespace(members=[], group_state="PreparingRebalance")

    monkeypatch.setattr(reset_outcomes, "describe_group", rebalancing)

    assert not coordinator.poll(written(holder=None)).is_final


@pytest.mark.parametrize("before", [[], [written()]], ids=["the write", "the last fetch"])
def test_the_wait_for_commits_starts_with_the_latest_progress(coordinator, before):
    for each in before:
        coordinator.poll(each)
    coordinator.started.advanced_at -= 3600

    assert not coordinator.poll(written(is_fetched=True)).is_final
    coordinator.started.advanced_at -= 3600
    assert coordinator.poll(written(is_fetched=True)).is_verified


@pytest.mark.parametrize(
    ("is_fetched", "current", "result"),
    [
        (True, NEW, "verified"),
        (True, NEW + 1, "verified"),
        (True, NEW - 1, "overwritten"),
        (True, None, "overwritten"),
        (False, NEW, "unfetched"),
        (False, NEW + 1, "unfetched"),
        (False, 0, "overwritten"),
    ],
)
def test_a_lost_reset_is_judged_by_its_last_report_and_the_committed_offset(
    coordinator, is_fetched, current, result
):
    coordinator.poll(written(is_fetched=is_fetched))
    coordinator.offsets[TESTED] = current

    outcome = coordinator.poll(response(ResetState.UNKNOWN))

    assert (result, result == "verified") == (outcome.partitions[TESTED].result, outcome.is_verified)


def test_a_lost_reset_stays_overwritten_although_the_group_has_caught_up(coordinator):
    report = written(**VERIFIED, conflicting_commit=1)
    report.partitions[0].first_commit = -1
    coordinator.poll(report)
    coordinator.offsets[TESTED] = NEW + 1

    outcome = coordinator.poll(response(ResetState.UNKNOWN)).partitions[TESTED]

    assert ("overwritten", True) == (outcome.result, "then committed 1" in outcome.text)


@pytest.mark.parametrize(
    ("old", "current", "result", "words"),
    [
        (OLD, None, "unwritten", "no offset is committed"),
        (20, NEW + 1, "unknown", "probably written"),
        (20, 20, "unknown", "does not show whether"),
        (None, NEW + 1, "unknown", "may have made its consumer skip records"),
    ],
)
def test_a_lost_reset_without_a_report_is_unwritten_only_if_every_partition_is(
    coordinator, old, current, result, words
):
    coordinator.started.moves[TESTED] = Move(old, NEW)
    coordinator.offsets = {GOOD: OLD, TESTED: current}

    outcome = coordinator.poll(response(ResetState.UNKNOWN))

    tested = outcome.partitions[TESTED]
    assert (result, True, result == "unwritten") == (
        tested.result,
        words in tested.text,
        outcome.is_unwritten,
    )


def test_only_an_unbroken_silence_ends_the_wait(coordinator):
    down = ClientError("down")
    assert not coordinator.poll(down).is_final
    coordinator.started.silent_since -= 3600
    coordinator.poll(response(ResetState.REVOKING))

    assert not coordinator.poll(down).is_final
    coordinator.started.silent_since -= 3600
    assert coordinator.poll(down).is_final


@pytest.mark.parametrize("state", ["unsupported", "busy", "uncommitted", "passed"])
def test_a_refusal_is_raised_unless_a_lost_response_may_have_hidden_the_start(coordinator, state):
    def start(*responses):
        coordinator.responses = [response(ResetState.READY), *responses]
        return asyncio.run(running_resets.start_running_reset(coordinator, "g", {}, {GOOD: NEW}))

    refusal = response(state, uncommitted=[own.ResetTopicPartition(topic="u", partition=0)])

    with pytest.raises(ClientError):
        start(refusal)
    assert {GOOD: Move(None, NEW)} == start(Disconnected("closed"), refusal).moves


def test_a_start_claims_only_the_partitions_that_are_still_without_records(coordinator, monkeypatch):
    ends = {("t", 1): 1, ("u", 1): 0}

    async def offsets_of(cluster, tps, position):
        assert END == position
        return ends

    monkeypatch.setattr(running_resets, "offsets_of", offsets_of)
    uncommitted = [own.ResetTopicPartition(topic=topic, partition=at) for topic, at in ends]
    coordinator.responses = [response("uncommitted", uncommitted=uncommitted)] * 2

    with pytest.raises(running_resets.OutdatedPreview, match="no committed offset in t:1, so"):
        asyncio.run(running_resets.start_running_reset(coordinator, "g", {GOOD: OLD}, {GOOD: NEW}))

    assert uncommitted[1:] == coordinator.requests[-1].never_written


@pytest.mark.parametrize(
    ("refusal", "words"),
    [
        (None, "cannot reset a running group"),
        (response("", error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED), "GROUP_AUTHORIZATION_FAILED"),
    ],
)
def test_a_start_fails_if_the_coordinator_rejects_it_after_the_validation(coordinator, refusal, words):
    coordinator.responses = [response(ResetState.READY), refusal]

    with pytest.raises((ClientError, KafkaError), match=words):
        asyncio.run(running_resets.start_running_reset(coordinator, "g", {}, {GOOD: NEW}))
