"""The record batch code of kafka-python and aiokafka, to compare ours with."""

from __future__ import annotations

import warnings
from types import ModuleType

from tests.support.clients import imported

with warnings.catch_warnings():
    # kafka-python loads its schemas by a call that Python has deprecated
    warnings.simplefilter("ignore", DeprecationWarning)
    from aiokafka.record import default_records as aiokafka
    from kafka.record import default_records as kafka_python

__all__ = ["aiokafka", "kafka_python", "require_codec"]


def require_codec(module: ModuleType, codec: int) -> None:
    """End this test if the library's codec has no wheel for this Python."""
    if module is kafka_python and codec == kafka_python.DefaultRecordBatch.CODEC_LZ4:
        imported("lz4")
