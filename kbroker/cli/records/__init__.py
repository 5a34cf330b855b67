"""Reads records from stdin and writes them to stdout, as plain lines, as JSON or with a format string.

For `kbroker produce`:

- `lines` reads stdin, and `stream` detects its encoding and converts UTF-16.
- `sources` turns plain lines into record batches.
- `json_lines` converts JSON lines, whose fields `json_fields` declares. `kcat_lines` parses the output of `kcat -J`.
- `old_records` detects records that the topic's retention would delete early.
- `key_checks` chooses the partitioner, and detects records that could miss the stored records of their keys.

For `kbroker consume`:

- `reading` is the read loop, which decides when to stop. `held` describes the records that open transactions held back.
- `searching` builds the filter from the options, and `decoding` implements `--key-as` and `--value-as`.
- `sinks` writes the records to stdout, and `formats` parses the format strings of `--format`.
"""
