"""Schemas within the limit on size that would take hundreds of megabytes, or minutes."""

import json
import tracemalloc

import pytest

from kbroker.schemas import SchemaTooLarge, incompatibilities, parse


def test_short_names_in_a_long_namespace_count_with_their_full_length():
    aliases = [f"a{number}" for number in range(25_000)]

    with pytest.raises(SchemaTooLarge, match="fully qualified names"):
        parse("AVRO", json.dumps({"type": "fixed", "name": "n" * 990 + ".F", "size": 1, "aliases": aliases}))


def test_a_node_of_a_json_schema_takes_less_than_a_kilobyte():
    text = json.dumps({"allOf": [{"type": "null"}] * 2000})
    parse("JSON", "{}")  # its imports

    tracemalloc.start()
    try:
        parsed = parse("JSON", text)
        size_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert size_bytes < 2000 * 1000, parsed


def test_a_writer_of_many_parts_counts_in_the_steps_of_each_verdict():
    parsed = parse("JSON", json.dumps({"allOf": [{"anyOf": []}] * 2000}))

    with pytest.raises(SchemaTooLarge, match="steps"):
        incompatibilities(reader=parsed, writer=parsed)
