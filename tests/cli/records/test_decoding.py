"""How `--value-as` passes decoded records to the output."""

import gzip
import io

from kbroker.cli.records.decoding import HELD_BYTES_MAX, Decoding
from kbroker.cli.records.sinks import Values
from kbroker.protocol.records import RecordBatch, build_batch, decode_records, record


class Writes(io.BytesIO):
    def __init__(self):
        super().__init__()
        self.sizes = []

    def write(self, data):
        self.sizes.append(len(data))
        return super().write(data)


async def test_decoded_records_are_written_in_bounded_blocks_and_none_is_left_behind():
    values = [b"%*d" % (HELD_BYTES_MAX // 3, number) for number in range(10)]
    batch = RecordBatch(memoryview(build_batch([record(gzip.compress(each)) for each in values])))
    out = Writes()
    decoding = Decoding(Values(out, safe=False), key_as=None, value_as="auto", catalog=None)

    await decoding.write(("t", 0), batch, list(decode_records(batch)))

    assert values == out.getvalue().splitlines()
    assert [4, 4, 2] == [size // (len(values[0]) + 1) for size in out.sizes]
