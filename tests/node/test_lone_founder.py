"""A lone founder that another cluster calls by its id. tests/sim/test_seeds.py has the schedules."""

import signal
from contextlib import ExitStack, closing

import pytest

from kbroker.cluster.lineage import DRILL, RECOVERY, RESTORE, Fork, History
from kbroker.node.lone_founder import Founder, Verdict, judge
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import eventually

FROM_OWN = Fork(RESTORE, 1, "own", 0, 0)
FROM_OTHER = Fork(RESTORE, 2, "other", 0, 0)
RECOVERED = Fork(RECOVERY, 3, "own", 9, 0)


@pytest.mark.parametrize(
    "lineage, has_stored, caller, expected",
    [
        ((), False, (), Verdict.GIVES_WAY),
        ((), False, (FROM_OWN,), Verdict.GIVES_WAY),
        ((), None, (), Verdict.STAYS),
        ((), True, (), Verdict.STOPS),
        ((), True, (RECOVERED,), Verdict.STOPS),
        ((), True, (FROM_OTHER,), Verdict.STOPS),
        pytest.param((), False, (Fork(DRILL, 4, "own", 9, 0),), Verdict.STAYS, id="called by a drill"),
        pytest.param((), True, (FROM_OWN,), Verdict.STAYS, id="the source of the caller"),
        pytest.param((FROM_OTHER,), True, (), Verdict.STAYS, id="restored from the caller"),
        pytest.param((FROM_OWN,), True, (FROM_OWN,), Verdict.STOPS, id="an old copy of a restored cluster"),
    ],
)
def test_a_founder_gives_way_unless_a_restore_stands_between_the_two(lineage, has_stored, caller, expected):
    assert expected is judge(Founder("own", lineage, has_stored, {}), History("other", 7, caller), 20)


@pytest.mark.parametrize(
    "log_id, applied_index, expected",
    [(7, 20, Verdict.STAYS), (7, 21, Verdict.STOPS), (7, None, Verdict.STOPS), (8, 20, Verdict.STOPS)],
)
def test_a_founder_stays_if_it_has_all_entries_of_the_caller(log_id, applied_index, expected):
    assert expected is judge(Founder("own", (), True, {7: 20}), History("own", log_id), applied_index)


@pytest.mark.slow
def test_the_process_of_a_founder_that_gives_way_goes_on_and_stops_at_a_signal(tmp_path):
    (tmp_path / "member").mkdir()
    with ExitStack() as stack:

        def broker(folder, **options):
            return stack.enter_context(closing(BrokerProcess(folder, **options)))

        founder = broker(tmp_path, kbroker_cluster_open="true")
        founder.start()
        member = broker(tmp_path / "member", node_id="1", kbroker_cluster_seed=founder.bootstrap_servers)
        member.start()
        member.send(signal.SIGSTOP)
        founder.kill()
        founder.data.rename(tmp_path / "lost")
        founder.start()

        member.send(signal.SIGCONT)

        eventually(
            lambda: "broker connected" in founder.log_text().partition("cluster given up")[2], "a link"
        )
        assert 0 == founder.stop()
