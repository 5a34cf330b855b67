"""Starts that omit an option with which the previous start kept records for longer."""

import errno
import re
from contextlib import contextmanager

import pytest

from kbroker.cluster.commands import AlterConfigs, ConfigChange
from kbroker.config import ResourceType
from kbroker.config.alter import SET, ConfigOp
from kbroker.errors import StartError
from kbroker.node import omitted_retention
from kbroker.node.omitted_retention import OPTIONS_FILE
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster

FOREVER, COMPACT = {"log.retention.hours": "-1"}, {"log.cleanup.policy": "compact"}
SUSPENDED = {"kbroker.retention.suspended": "true"}
REFUSAL = "the previous start had"


@contextmanager
def started(options, *, size=1, config=None):
    """Yield a cluster whose broker 0 has `options`, and whose topic t has `config`."""
    with SimCluster(size, voters=0 if size == 1 else size) as sim:
        sim.common_options = dict(sim[0].options)
        sim[0].options = sim.common_options | options
        sim.start()
        sim.wait(sim.client.create_topic("t", config=config or {}))
        yield sim


def restart(sim, options):
    sim.stop(sim[0])
    sim[0].options = sim.common_options | options
    sim.start(sim[0])


def refusal(sim, options):
    with pytest.raises(StartError, match=REFUSAL) as refused:
        restart(sim, options)
    return str(refused.value)


def test_the_refusal_names_the_option_the_topics_and_both_fixes():
    with started(FOREVER) as sim:
        sim.wait(sim.client.create_topic("own", config={"retention.ms": "-1"}))
        sim.wait(sim.client.create_topic("u"))

        assert refusal(sim, {}) == (
            "the previous start had log.retention.hours=-1, and without that option topic t and 1 other topic would "
            "lose records. Set log.retention.hours=-1 again. To delete those records on purpose, start once with "
            "log.retention.hours=168. In the image, the option is KAFKA_LOG_RETENTION_HOURS"
        )


@pytest.mark.parametrize(
    ("size", "omitted", "kept", "lower"),
    [
        (1, {"log.retention.hours": "169"}, {}, "log.retention.hours=168"),
        (1, {"log.retention.minutes": "-1"}, {}, "log.retention.minutes=10080"),
        (1, {"log.retention.ms": "7200000"}, {"log.retention.hours": "1"}, "log.retention.ms=3600000"),
        (1, COMPACT, {}, "log.cleanup.policy=delete"),
        (1, COMPACT, FOREVER | {"log.retention.bytes": "1000"}, "log.cleanup.policy=delete"),
        (1, COMPACT | FOREVER, {}, "log.retention.hours=168 log.cleanup.policy=delete"),
        pytest.param(3, FOREVER, {}, "log.retention.hours=168", marks=pytest.mark.slow),
    ],
)
def test_a_start_that_omits_a_longer_retention_needs_a_fix_from_its_error(size, omitted, kept, lower):
    with started(omitted | kept, size=size) as sim:
        sim[0].power_cut()
        message = refusal(sim, kept)
        assert message == refusal(sim, kept)

        restart(sim, kept | omitted)
        for each in lower.split():
            assert [each] == re.findall(
                r"start once with (\S+)\. ", refusal(sim, kept | lowered(lower, each))
            )
        restart(sim, kept | lowered(lower))
        restart(sim, kept)

        assert sim[0].serving


def lowered(assignments, skipped=None):
    return dict(each.split("=") for each in assignments.split() if each != skipped)


@pytest.mark.parametrize(
    ("before", "after", "config"),
    [
        ({"log.retention.hours": "168"}, {}, {}),
        ({"log.retention.hours": "1"}, {}, {}),
        (FOREVER, {"log.retention.ms": "1000"}, {}),
        ({"log.retention.ms": "-1"}, {"log.retention.hours": "1"}, {}),
        ({"log.retention.ms": "-1"} | FOREVER, FOREVER, {}),
        (FOREVER, {}, {"retention.ms": "1000"}),
        (FOREVER, {}, {"cleanup.policy": "compact"}),
        (COMPACT, {}, {"cleanup.policy": "delete"}),
        (COMPACT, {}, {"retention.ms": "-1"}),
        ({"log.cleanup.policy": "compact, delete"}, {}, {}),
    ],
)
def test_a_start_that_loses_nothing_or_sets_a_new_value_is_accepted(before, after, config):
    with started(before, config=config) as sim:
        # This internal topic inherits the retention, but retention never applies to it.
        sim.wait(sim.client.create_topic("__share_group_state"))

        restart(sim, after)
        sim.wait(sim.client.create_topic("later"))
        restart(sim, after)

        assert sim[0].serving


@pytest.mark.parametrize(("broker", "is_refused"), [("", False), ("0", False), ("1", True)])
def test_a_dynamic_default_of_this_broker_replaces_the_option(broker, is_refused):
    with started(FOREVER) as sim:
        change = ConfigChange(ResourceType.BROKER, broker, [ConfigOp("log.retention.ms", SET, "1000")])
        sim.propose(sim[0], AlterConfigs([change]))

        if is_refused:
            refusal(sim, {})
        else:
            restart(sim, {})

        assert is_refused != sim[0].serving


def test_a_start_with_suspended_retention_leaves_the_check_to_the_next_one():
    with started(FOREVER) as sim:
        restart(sim, SUSPENDED | COMPACT)

        assert "log.retention.hours=-1" in refusal(sim, {})
        assert "log.cleanup.policy=compact" in refusal(sim, {"log.retention.hours": "1"})


@pytest.mark.slow
def test_a_member_checks_the_topics_that_were_created_while_it_was_down():
    with started(FOREVER, size=3, config={"retention.ms": "-1"}) as sim:
        sim.stop(sim[0])
        sim.wait(sim.client.create_topic("late", 1, 2))

        assert "topic late would" in refusal(sim, {})


@pytest.mark.parametrize("content", [b"\xff", b"log.retention.hours", b"log.retention.hours=soon\nother=1"])
def test_a_damaged_file_does_not_prevent_a_start(content):
    with started(FOREVER) as sim:
        file = sim[0].disk.open(f"{DATA_DIR}/{OPTIONS_FILE}")
        file.truncate(0)
        file.append([content])
        file.close()

        restart(sim, {})

        assert sim[0].serving


def test_the_file_is_written_only_if_the_options_have_changed_and_a_failure_is_logged(monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    with started(FOREVER) as sim:
        monkeypatch.setattr(omitted_retention, "write_properties", refuse)

        restart(sim, FOREVER)
        assert "retention options not saved" not in str(sim.log)
        restart(sim, {"log.retention.hours": "1000"})
        assert "retention options not saved" in str(sim.log)
