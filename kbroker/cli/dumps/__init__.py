"""The dumpers behind `kbroker dump-log`, which render a partition's files as lines of text and report corruption.

A dumper only reads files. It yields lines instead of printing them, and each `Damage` line reports a problem in the
file. The parsers of Kafka's file formats are separate from the broker's storage code, so that they can check what that
code writes. File contents are untrusted, and may be malicious.

- `segments` dumps .log files, and `indexes` dumps .index and .timeindex files.
- `tables` dumps producer snapshots, aborted transaction indexes and checkpoint files.
- `journal` dumps the journal entries that a broker would replay at startup.
- `common` parses file names, reports damage, and prints values safely.
"""
