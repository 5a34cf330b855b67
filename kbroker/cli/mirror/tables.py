"""The output tables of `kbroker mirror`.

They are separate from `printing`, so that --help need not import the package `kbroker.mirror`.
"""

from __future__ import annotations

from kbroker.cli.terminal.output import NUMBER, PIPE, PROSE, SECONDS, TERMINAL, Column, Table, json_field

_TABLES = (TERMINAL, PIPE)

STATES = Table(
    "One row for each topic and group. The JSON document has the lists `topics` and `groups`.",
    Column("kind", "kind", "`topic` or `group`.", forms=_TABLES),
    Column("name", "name", "The topic's name or the group id.", forms=_TABLES),
    Column(
        "state", "state", "The state of the topic or group. See docs/mirror.md for the states.", forms=_TABLES
    ),
    Column(
        "lag", "lag", "The number of offsets by which a topic's copy is behind its source.", NUMBER, _TABLES
    ),
    Column("reason", "reason", "Why the topic or group is not following its source.", PROSE, _TABLES),
    Column(
        "age_seconds", "age", "Seconds since the copy was last caught up with its source.", SECONDS, _TABLES
    ),
)
TORN = Table(
    "One row for each open transaction that the promotion aborts. "
    "The JSON document also has `promoted`, `topics` and `groups`.",
    Column("producer_id", "producer", "The producer id on the source cluster.", NUMBER),
    Column("topic", "topic", "The topic's name."),
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column("first_offset", "first offset", "The transaction's first offset.", NUMBER),
    under="torn",
)
DRY_RUN = Table(
    "With --dry-run: one row for each topic, and for each partition of a group. The JSON document also has `obstacles`.",
    Column("kind", "kind", "`topic` or `group`."),
    Column("name", "name", "The topic's name or the group id."),
    Column("partition", "partition", "A group's partition, as TOPIC-NUMBER."),
    Column(
        "source",
        "source",
        "For a topic, the maximum number of records that only the source has. "
        "For a group, its offset on the source cluster.",
        NUMBER,
    ),
    Column(
        "target",
        "target",
        "For a topic, the maximum number of records that only the target has. "
        "For a group, its offset on the target cluster.",
        NUMBER,
    ),
    Column(
        "verdict",
        "verdict",
        "The state as in `mirror status`, or `rewound` or `kept`. A topic that blocks the promotion is `refused`.",
    ),
    json_field("reason", "Why the topic or group blocks the promotion."),
    under="rows",
)
