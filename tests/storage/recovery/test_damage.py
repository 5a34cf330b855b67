"""A start deletes no whole batch because of a bad one, and an only copy gives no flushed offset again."""

from __future__ import annotations

import errno
import os
import random
import shutil
from contextlib import suppress
from itertools import count

import pytest

from kbroker.protocol.messages.own import AcceptLossRequest
from kbroker.storage.checkpoints.checkpoint_file import CheckpointFile
from kbroker.storage.recovery import tail
from kbroker.storage.segments import scan
from kbroker.testing import StartError
from tests.support.inside import Broker
from tests.support.journalled import LARGE, Logs, segment, tp
from tests.support.memory_disk import Crashed
from tests.support.raw_client import RawClient, address_of, produce_request
from tests.support.storage import batch
from tests.support.waiting import eventually

STRAY = f"{segment(0)}.0-stray"


def only_copy():
    logs = Logs(partitions=1)
    logs.replicated = False
    return logs.start()


def killed_with_a_wrong_bit(at, *, journalled):
    """Offset 1 is a large batch with a wrong bit. Three batches follow, small ones that the journal has, or large ones."""
    logs = only_copy()
    position = logs.disk.size(segment(0))
    logs.write(size=LARGE)
    for _ in range(3):
        logs.write(size=20 if journalled else LARGE)
    logs.directory.write_buffers.write_now()
    logs.disk.crash("all")
    logs.damage(segment(0), position + at)
    return logs, position


def bases(logs, *offsets):
    log = logs.logs[0]
    regions = (log.read(offset, up_to=log.end, max_bytes=1) for offset in offsets)
    return [next(scan.check(each.file, each.at, each.at + each.size))[2] for each in regions]


WRONG_BITS = pytest.mark.parametrize("at", [5000, 9, 16, 3], ids=["record", "length", "magic", "offset"])


@WRONG_BITS
def test_batches_behind_damage_that_the_journal_vouches_for_are_served_also_after_more_crashes(at):
    logs, _ = killed_with_a_wrong_bit(at, journalled=True)
    content = logs.disk.read(segment(0))

    for end in (5, 6, 7):
        logs.power_cut()

        assert (end, [0, 2, 3, 4]) == (logs.logs[0].end, bases(logs, 0, 2, 3, 4))
        logs.write()
    assert content == logs.disk.read(segment(0))


def test_a_start_that_has_found_damage_may_be_interrupted_at_any_point():
    for operation in count(1):
        logs, _ = killed_with_a_wrong_bit(5000, journalled=True)
        logs.disk.crash_at = logs.disk.operations + operation
        with suppress(Crashed):
            logs.reopen()
            break

        logs.power_cut("torn")

        assert (5, [2, 3, 4]) == (logs.logs[0].end, bases(logs, 2, 3, 4)), operation
    assert operation > 10


@WRONG_BITS
def test_batches_behind_damage_that_looks_like_a_torn_write_are_put_aside(at, caplog):
    logs, position = killed_with_a_wrong_bit(at, journalled=False)
    content = logs.disk.read(segment(0))

    logs.reopen()
    logs.power_cut()

    assert (content[:position], content[position:]) == (logs.disk.read(segment(0)), logs.disk.read(STRAY))
    assert f"kept={STRAY}" in caplog.text


def test_a_tail_is_put_aside_in_pieces_and_loses_no_byte_whenever_the_power_goes(monkeypatch):
    monkeypatch.setattr(tail, "PIECE_BYTES_MAX", 0)
    monkeypatch.setattr(tail, "PIECE_BYTES_MIN", LARGE)
    for operation in count(1):
        logs, position = killed_with_a_wrong_bit(5000, journalled=False)
        content = logs.disk.read(segment(0))[position:]
        logs.disk.crash_at = logs.disk.operations + operation
        with suppress(Crashed):
            logs.reopen()
            break

        logs.power_cut("none")

        together = 0  # each file has zeros where the other has the bytes
        for name in logs.disk.list("/data/orders-0"):
            if name.endswith("-stray"):
                together |= int.from_bytes(logs.disk.read(f"/data/orders-0/{name}"), "little")
        whole = len(content) // 4
        assert content[whole:] == together.to_bytes(len(content), "little")[whole:], operation
    assert 5 == sum(each == ("write", STRAY) for each in logs.disk.log)


def test_a_tail_is_put_aside_on_a_full_disk_into_the_room_that_its_cut_frees(monkeypatch):
    monkeypatch.setattr(tail, "PIECE_BYTES_MIN", 1 << 20)
    logs, position = killed_with_a_wrong_bit(5000, journalled=False)
    content = logs.disk.read(segment(0))
    logs.disk.capacity = logs.disk.used()

    logs.reopen()

    assert content[position:] == logs.disk.read(STRAY)


def test_a_disk_that_stays_full_prevents_no_start_with_a_torn_tail(caplog):
    logs, _ = killed_with_a_wrong_bit(5000, journalled=False)
    logs.disk.capacity = 0

    logs.reopen()

    assert 1 == logs.logs[0].end
    assert "no room to put a torn tail aside whole" in caplog.text


@pytest.mark.parametrize("start", [3, 5])
def test_damage_in_deleted_records_brings_none_back_and_costs_no_later_one(start):
    logs, _ = killed_with_a_wrong_bit(5000, journalled=False)
    logs.logs[0].delete_before(start, lambda error: None)
    logs.settle()

    for _ in range(2):
        logs.power_cut()

        assert (start, 5) == (logs.logs[0].start, logs.logs[0].end)


def test_a_torn_last_batch_leaves_no_stray_file():
    logs = only_copy()
    logs.logs[0].append(batch(random.Random(1).randbytes(1 << 20)), 0)
    logs.broker.turn.run()
    logs.broker.threads.step()
    logs.disk.write_back_first(1 << 19, segment(0))

    logs.power_cut()

    assert (1, []) == (
        logs.logs[0].end,
        [name for name in logs.disk.list("/data/orders-0") if "stray" in name],
    )


def test_a_batch_inside_a_damaged_record_is_not_taken_for_the_next_one():
    logs = only_copy()
    position, inner = logs.disk.size(segment(0)), bytes(batch(b"forged", base_offset=2).view)
    logs.logs[0].append(batch(inner + bytes(LARGE)), 0)
    logs.settle()
    logs.write()
    logs.disk.crash("all")
    logs.damage(segment(0), position + 5000)

    logs.reopen()

    assert logs.logs[0].read(2, up_to=3, max_bytes=1).at > position + LARGE


@pytest.mark.parametrize(("policy", "logged"), [("delete", 1), ("compact", 0)])
def test_a_single_broker_logs_a_missing_segment_when_a_read_meets_the_hole(policy, logged, caplog):
    logs = Logs(partitions=1, segment_bytes=100, cleanup_policy=frozenset({policy}))
    logs.replicated = False
    logs.start().write()
    logs.write()
    logs.directory.close()
    logs.lose(segment(0, 1))
    logs.reopen()

    assert [0, 2, 2] == bases(logs, 0, 1, 1)
    assert logged == caplog.text.count("offsets 1 to 1 are missing: a segment was removed or shortened")
    assert bool(logged) == logs.directory.health.is_damaged(tp(0))


def test_a_single_broker_logs_a_missing_first_segment_until_its_start_is_confirmed(caplog):
    logs = Logs(partitions=1, segment_bytes=100)
    logs.replicated = False
    logs.start().write()
    logs.directory.close()
    logs.lose(segment(0))

    logs.reopen()
    logs.logs[0].delete_before(1, lambda error: None)
    logs.settle()
    logs.power_cut()

    assert 1 == caplog.text.count("logs begin above their saved start offset partitions=orders-0 number=1")


def test_a_missing_first_segment_of_a_compacted_log_is_logged(caplog):
    logs = Logs(partitions=1, segment_bytes=100, cleanup_policy=frozenset({"compact"}))
    logs.replicated = False
    logs.start().write()
    logs.directory.close()
    logs.lose(segment(0))

    logs.reopen()

    assert "logs begin above their saved start offset partitions=orders-0 number=1" in caplog.text


DURABLE = {"kbroker.fsync.before.ack": "true"}


def send(broker, *values):
    """Produce the values one after the other, and return the last offset."""
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        results = [client.ask(produce_request("t", bytes(batch(value).view)), 9) for value in values]
    return results[-1].responses[0].partition_responses[0].base_offset


@pytest.fixture
def killed(tmp_path):
    """The directory of a killed broker. Offset 20 is a large batch, and the journal has the offsets up to 25."""
    with Broker(DURABLE, data_dir=tmp_path) as broker:
        broker.create_topic("t")
        send(broker, *[b"small"] * 20)
        journal = broker.call(lambda node: node.partitions.get("t", 0).log.context.journal)
        eventually(lambda: broker.call(lambda _: journal.is_ready()), "a thread has made the journal's files")
        send(broker, os.urandom(100_000), *[b"later"] * 5)
        broker.kill()
    return tmp_path


def flip_a_bit_of_the_large_batch(directory):
    (path,) = directory.glob("t-0/*.log")
    content = bytearray(path.read_bytes())
    content[50_000] ^= 1
    path.write_bytes(content)


@pytest.mark.parametrize("loss", [flip_a_bit_of_the_large_batch, lambda path: shutil.rmtree(path / "t-0")])
def test_a_broker_gives_no_offset_of_its_journal_again_even_after_a_second_kill(killed, loss):
    loss(killed)

    with Broker(DURABLE, data_dir=killed) as broker:
        broker.kill()
        broker.start()
        with RawClient(address_of(broker.bootstrap_servers)) as client:
            client.ask(AcceptLossRequest(), 0)

        assert 26 == send(broker, b"next")


def test_a_start_that_cannot_save_a_loss_is_refused_until_there_is_space(killed, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    flip_a_bit_of_the_large_batch(killed)
    with monkeypatch.context() as patched:
        patched.setattr(CheckpointFile, "_write_beside", full)
        with pytest.raises(StartError, match=r"t-0 has lost records.*Free some space"):
            Broker(DURABLE, data_dir=killed).start()

    with Broker(DURABLE, data_dir=killed) as broker:
        assert 26 == send(broker, b"next")
