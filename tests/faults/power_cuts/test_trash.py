"""On real file systems, a power cut just after a deletion leaves every acknowledged record in the trash."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from kbroker.protocol.messages.trash import DescribeTrashRequest, ReadTrashRequest
from kbroker.protocol.records import decode_records, split_batches
from tests.faults.power_cuts.machines import Machines
from tests.support.long import long_except
from tests.support.raw_client import RawClient, address_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.faults

PARTITIONS = 4  # the last one stays empty


def values_in_trash(client, entry, index):
    part, values, offset, position = entry.partitions[index], [], 0, 0
    assert part.has_copy
    while offset < part.end:
        request = ReadTrashRequest(topic_id=entry.topic_id, partition=index, offset=offset, position=position)
        response = client.ask(request, 0)
        assert 0 == response.error_code, response.error_message
        values += [
            bytes(each.value) for batch in split_batches(response.records) for each in decode_records(batch)
        ]
        offset, position = response.next_offset, response.next_position
    return values


@pytest.mark.parametrize("file_system", long_except(["ext4", "xfs"], "ext4"))
def test_a_cut_just_after_a_deletion_loses_nothing_of_the_deleted_topic(tmp_path, file_system):
    expected = [[b"%d-%d" % (index, at) for at in range(5)] for index in range(PARTITIONS - 1)] + [[]]
    with ExitStack() as stack:
        machines = Machines(stack, tmp_path, file_system, 1)
        machines.cluster.config["kbroker.trash.keep.ms"] = 3_600_000
        machines.start()
        for name in ("first", "second"):
            with machines.admin() as admin:
                admin.create_topic(name, partitions=PARTITIONS)
                for index, values in enumerate(expected):
                    for value in values:
                        admin.produce(name, value, partition=index)
                admin.delete_topic(name)

            machines.cut_power()
            machines.start()

        with RawClient(address_of(machines.cluster.bootstrap_servers)) as client:
            entries = eventually(
                lambda: client.ask(DescribeTrashRequest(), 0), such_that=lambda each: not each.is_busy
            ).entries
            assert [expected] * 2 == [
                [values_in_trash(client, entry, index) for index in range(PARTITIONS)] for entry in entries
            ]
        assert [] == [log for log in machines.logs() if "partition lost" in log or "Traceback" in log]
