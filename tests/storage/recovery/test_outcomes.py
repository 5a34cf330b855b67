"""The outcome of a start for each combination of a replica's role, the end of the last run, a policy and a loss.

`outcomes.txt` has the expected ones. After a deliberate change, `python -m tests.storage.recovery.test_outcomes` writes it.
"""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

from kbroker.cooperative import run_now
from kbroker.errors import KafkaError
from kbroker.node.takeover.steps import open_log
from kbroker.protocol.records import split_batches
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config, region_bytes

pytestmark = pytest.mark.slow

EXPECTED = Path(__file__).with_name("outcomes.txt")
FOLDER = "/data/orders-0"
BATCH_BYTES = len(batch(b"x" * 50).view)
BASES = (0, 4, 8, 12, 16)
POINT, END = 10, 20  # of a killed broker. The journal has the offsets from 17 on.

ROLES = ("alone", "adopted", "only replica", "replicated")
ENDINGS = ("clean stop", "kill")
POLICIES = ("delete", "compact")


def segment(base):
    return f"{FOLDER}/{base:020d}.log"


def remove(*paths):
    return lambda disk: [disk.remove(path) for path in paths]


def shorten(size, *bases):
    return lambda disk: [disk.open(segment(base)).truncate(size) for base in bases]


def flip(offset, byte):
    def damage(disk):
        disk.find(segment(offset - offset % 4)).data[offset % 4 * BATCH_BYTES + byte] ^= 0x40

    return damage


def start_at(offset):
    def damage(disk):
        file = disk.open("/data/log-start-offset-checkpoint", create=True)
        file.truncate(0)
        file.append([b"0\n1\norders 0 %d\n" % offset])

    return damage


def both(*losses):
    return lambda disk: [each(disk) for each in losses]


NO_POINTS = remove("/data/recovery-point-offset-checkpoint")
LOSSES = {
    "nothing": remove(),
    **{f"segment {base} is missing": remove(segment(base)) for base in (0, 4, 12, 16)},
    "all segments are missing": remove(*map(segment, BASES)),
    "all segments are empty": shorten(0, *BASES),
    "the folder is missing": lambda disk: disk.rename(FOLDER, "/elsewhere"),
    **{f"segment {base} lacks batches": shorten(BATCH_BYTES, base) for base in (4, 8, 12)},
    "segment 16 ends in a header": shorten(20, 16),
    **{f"batch {offset} has a wrong CRC": flip(offset, 70) for offset in (5, 13, 16)},
    **{f"batch {offset} has a wrong length": flip(offset, 9) for offset in (9, 13, 16)},
    "batch 19 has a higher offset": flip(19, 7),
    "the recovery point is missing": NO_POINTS,
    "the point and segment 4 are missing": both(NO_POINTS, remove(segment(4))),
    "the point and segments 0 to 12 are missing, 16 is empty": both(
        NO_POINTS, remove(*map(segment, BASES[:-1])), shorten(0, 16)
    ),
    "it starts at 6, segment 0 is missing": both(start_at(6), remove(segment(0))),
    "it starts at 30": start_at(30),
    "it starts at 30, all segments are empty": both(start_at(30), shorten(0, *BASES)),
}


def topic(policy):
    return config(segment_bytes=4 * BATCH_BYTES, index_interval_bytes=150, cleanup_policy=frozenset({policy}))


def opened(disk, role):
    broker = Broker(disk, alone=role in ("alone", "adopted"))
    broker.directory.open(0, "cluster")
    broker.directory.begin_writing()
    return broker


def last_run(role, ending, policy):
    disk = MemoryDisk()
    broker = opened(disk, role)
    log = broker.directory.log(TP, TOPIC_ID, topic(policy))
    broker.make_journal()
    for offset in range(END):
        if offset == POINT:
            broker.directory.checkpoint()
            broker.settle()
        if offset == 16:
            broker.directory.journal.retire_now()
        log.append(batch(b"x" * 50), 0)
        broker.settle()
    if ending == "clean stop":
        broker.directory.close()
    return disk


def readable(log):
    """Return the offsets that a consumer gets if it seeks past each error, as ranges."""
    found = []
    for offset in range(log.start, min(log.end, 2 * END)):
        try:
            region = log.read(offset, up_to=log.end, max_bytes=1)
        except KafkaError:
            continue
        if region is not None:
            (one,) = split_batches(memoryview(region_bytes(region)))
            found += [offset] * (one.crc_ok and one.base_offset == offset)
    runs = [list(run) for _, run in itertools.groupby(found, lambda each: each - found.index(each))]
    return ",".join(f"{run[0]}-{run[-1]}" for run in runs) or "none"


def outcome(role, ending, policy, loss):
    disk = last_run(role, ending, policy)
    LOSSES[loss](disk)
    disk.crash("all")
    directory = (broker := opened(disk, role)).directory
    if role == "adopted" and disk.exists(FOLDER):
        run_now(open_log(directory, TP, TOPIC_ID, topic(policy)))
    expected = directory.expected(TP, TOPIC_ID, topic(policy), replaceable=role == "replicated")
    log = run_now(directory.opening(TP, TOPIC_ID, topic(policy), expected=expected))
    broker.settle()
    told = [f"{log.start}..{log.end}", f"reads {readable(log)}"]
    told += ["lacks records"] * directory.logs[TP].lost
    told += ["stray"] * any(
        "stray" in name for each in ("/data", FOLDER) if disk.exists(each) for name in disk.list(each)
    )
    return ", ".join(told)


def table():
    """Return one paragraph for each loss and ending. Roles and policies with the same outcome share a line."""
    lines = []
    for loss, ending in itertools.product(LOSSES, ENDINGS):
        lines.append(f"{ending}; {loss}")
        alike = {}
        for role in ROLES:
            found = {policy: outcome(role, ending, policy, loss) for policy in POLICIES}
            for policy, each in found.items() if len(set(found.values())) > 1 else [("", found["delete"])]:
                alike.setdefault(each, []).append(f"{role} ({policy})" if policy else role)
        lines += [f"    {each}: {', '.join(who)}" for each, who in alike.items()]
    return lines


def test_each_combination_of_role_ending_policy_and_loss_has_its_recorded_outcome():
    assert EXPECTED.read_text().splitlines() == table()


if __name__ == "__main__":
    EXPECTED.write_text("".join(f"{line}\n" for line in table()))
