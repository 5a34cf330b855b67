"""APIs that only kbroker has, for its command line."""

from __future__ import annotations

from kbroker.protocol.wire import Message, Struct, array, boolean, int16, int32, string


class DescribeRefusalsRequest(Message, key=27500, valid="0", flexible=0):
    """The partitions that this broker leads and cannot serve."""


class Refusal(Struct):
    topic: str = string()
    partition: int = int32()
    refuses_reads: bool = boolean()  # it refuses writes in any case
    reason: str = string()


class DescribeRefusalsResponse(Message, key=27500, valid="0", flexible=0):
    """Each such partition with the reason."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    refusals: list[Refusal] = array(Refusal)
