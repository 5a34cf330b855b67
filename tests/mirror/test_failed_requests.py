"""Each request of a promotion fails in turn. No incomplete copy is opened, and the same command finishes the work."""

import re
from contextlib import contextmanager

import pytest

from kbroker.client.errors import Silent
from kbroker.config.topic_state import MIRROR_SOURCE, TopicState, mirror_mark
from kbroker.mirror import copier, following, promotion
from kbroker.protocol.messages.configs import IncrementalAlterConfigsRequest
from tests.support import failing_requests
from tests.support.failing_requests import How, each_failure
from tests.support.inside import Broker
from tests.support.long import long_except
from tests.support.mirrors import begin, commit, consumer, join, run, transactional

# A test runs a command once for each of its requests, which takes minutes on a busy machine.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

TOPICS = "t", "u"


@pytest.fixture(autouse=True)
def impatient(monkeypatch, request):
    """Let the mirror wait for nothing, and give up a partition at its first error unless a request is lost once."""
    monkeypatch.setattr(promotion, "QUIET_SECONDS", 0)
    monkeypatch.setattr(following, "SETTLE_SECONDS", 0)
    monkeypatch.setattr(copier, "BUSY_SECONDS", 0.005)
    monkeypatch.setattr(copier, "REPORT_SECONDS", 0)
    if request.node.callspec.params.get("how") is not How.LOST:
        monkeypatch.setattr(copier, "GIVE_UP_SECONDS", 0)


@pytest.fixture
def old(old):
    for topic, partitions in zip(TOPICS, (1, 2), strict=True):
        old.create_topic(topic, partitions)
        old.produce(topic, "a", "b", partition=partitions - 1)
    commit(old, "g", 1)
    return old


@contextmanager
def target_of(old):
    """Yield an empty cluster, and a function that runs a subcommand of `mirror` for it."""
    with Broker(offsets_topic_num_partitions=1) as new:
        yield (
            new,
            lambda *words, code=0: run(new, "mirror", *words, "--from", old.bootstrap_servers, code=code),
        )


def opened(new):
    """Return the topics that are open for writing."""
    configs = new.call(
        lambda node: {each: node.cluster.state.topic_config(each) for each in node.cluster.state.topics}
    )
    marks = {name: mirror_mark(each) for name, each in configs.items() if name in TOPICS}
    return sorted(name for name, mark in marks.items() if mark is None or mark.state is TopicState.PROMOTED)


def records(broker, topics=TOPICS):
    return [broker.records(each, isolation="read_uncommitted") for each in topics]


def reported_as_open(done):
    found = re.match("open for writing: (.*)", done.stdout)
    return found[1].split(", ") if found else []


@pytest.mark.parametrize(
    "how", long_except(How, How.REJECTED, How.NO_RESPONSE, How.CUT_OFF), ids=lambda how: how.name.lower()
)
def test_a_cut_over_opens_no_topic_before_all_records_and_offsets_are_copied(old, how):
    complete = records(old), {("t", 0): 1}
    for failure in each_failure(how):
        with target_of(old) as (new, mirror):
            with failure:
                done = mirror("promote", code=None)

            is_open = opened(new)
            assert reported_as_open(done) in ([], is_open)
            assert not (is_open and "no topics were promoted" in done.stderr)
            if is_open:
                assert complete == (records(new), new.committed_offsets("g"))
            if done.exit_code:
                assert (1, True) == (done.exit_code, failure.may_end_command)
                mirror("promote")
            assert ([*TOPICS], *complete) == (opened(new), records(new), new.committed_offsets("g"))


@pytest.mark.parametrize("how", [How.REJECTED, How.NO_RESPONSE], ids=lambda how: how.name.lower())
def test_a_cut_over_fails_if_its_last_comparison_fails_or_finds_a_late_write(old, how, monkeypatch):
    def write_while_closing(request):
        if isinstance(request, IncrementalAlterConfigsRequest) and not late:
            values = [each.value for each in request.resources[0].configs if each.name == MIRROR_SOURCE]
            if any(TopicState.CLOSING.value in each for each in values):
                late.extend(old.produce("u", "late", partition=1))
                failure.is_counting = True

    monkeypatch.setattr(failing_requests, "Disconnected", Silent)  # a broken connection would be retried
    run(old, "group", "delete", "g")  # a group that cannot be compared would fail the cut-over too
    said = []
    for failure in each_failure(how):
        late, failure.before, failure.is_counting = [], write_while_closing, False
        with target_of(old) as (_, mirror), failure:
            said.append(mirror("promote", code=1).stderr)

    words = "could not be compared again" if how is How.REJECTED else "a partition has no responding leader"
    assert any(words in each for each in said)
    assert "the source has grown by 1 offset" in said[-1]


@pytest.mark.parametrize(
    "obstacle",
    long_except(
        ["open transaction", "has members at the source", "on the target and at"], "open transaction"
    ),
)
def test_no_failed_request_hides_an_obstacle_to_a_cut_over(old, obstacle):
    with consumer(old, "g") as member, target_of(old) as (new, mirror):
        mirror("follow", "--once")
        if obstacle == "open transaction":
            begin(producer := transactional(old, "slow"), ("u", "open", None, 1))  # noqa: F841 -- keeps it open
        elif obstacle == "has members at the source":
            join(member)
        else:
            commit(new, "g", 2)

        for failure in each_failure(How.REJECTED):
            with failure:
                dry_run, done = mirror("promote", "--dry-run", code=1), mirror("promote", code=1)
            assert [] == opened(new)

    assert obstacle in dry_run.stderr
    assert obstacle in done.stderr


@pytest.mark.parametrize("how", long_except(How, How.REJECTED, How.CUT_OFF), ids=lambda how: how.name.lower())
def test_a_topic_whose_copy_fails_midway_stays_closed_and_is_finished_later(old, how):
    for failure in each_failure(how):
        with target_of(old) as (new, mirror):
            with failure:
                done = mirror("copy", code=None)

            is_open = opened(new)
            assert reported_as_open(done) in ([], is_open)
            assert records(old, is_open) == records(new, is_open)
            if not done.exit_code:
                assert ([*TOPICS], {("t", 0): 1}) == (is_open, new.committed_offsets("g"))
                continue
            assert (1, True) == (done.exit_code, failure.may_end_command)
            again = mirror("copy", code=1 if is_open else 0)
            assert is_open == re.findall(r"the topic (\w+) is an earlier copy", again.stderr)
            assert ([*TOPICS], records(old)) == (opened(new), records(new))


@pytest.mark.parametrize("how", long_except(How, How.NO_RESPONSE), ids=lambda how: how.name.lower())
def test_a_forced_promotion_succeeds_only_with_all_topics_open_and_their_transactions_ended(old, how):
    begin(producer := transactional(old, "slow"), ("u", "open", None, 1))  # noqa: F841 -- keeps it open
    for failure in each_failure(how, only_changes=how is How.NO_RESPONSE):
        with target_of(old) as (new, mirror):
            mirror("follow", "--once")
            with failure:
                done = run(new, "mirror", "promote", "--force", code=None)

            if done.exit_code:
                assert (1, True, "") == (done.exit_code, failure.may_end_command, done.stdout)
                run(new, "mirror", "promote", "--force")
            else:
                assert ([*TOPICS], True) == (
                    reported_as_open(done),
                    "transactions are aborted" in done.stdout,
                )
            new.produce("u", "new", partition=1)
            assert [*TOPICS] == opened(new)
            assert [b"a", b"b", b"new"] == [
                each.value for each in new.records("u", isolation="read_committed")
            ]
