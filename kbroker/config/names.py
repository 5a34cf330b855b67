"""Tell a mistyped option of a broker from one that belongs to a plug-in of Kafka's. Read when a name is unknown.

Kafka takes any name and hands it to its plug-ins, so the files of real distributions carry many of theirs. A mistyped
option must not pass among them. What tells them apart: plug-ins put a word of their own and a dot in front.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from functools import cache

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.ignored_options import CLIENT_OPTIONS, KNOWN
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.config.units import unit_of
from kbroker.spelling import may_propose

# How alike two names are: a letter or two wrong in one of usual length, and any relation at all.
ALIKE, RELATED = 0.85, 0.6

# What the files of distributions have in front of them: known at once, where others are compared with every option.
_DISTRIBUTIONS = (
    "confluent.",
    "cruise.control.",
    "external.kafka.metrics.",
    "kafka.csv.metrics.",
    "kafka.ganglia.metrics.",
    "kafka.rest.",
    "kafka.timeline.metrics.",
    "ldap.",
    "opa.authorizer.",
    "ranger.",
    "strimzi.",
)

# Names from Kafka's early clients and from librdkafka, whose letters resemble another option more than the meant one.
_FORMER_NAMES = {"compression.codec": "compression.type"}

# Topic configs of other products and of earlier Kafkas. Empty: none does the same, however alike one looks.
_OF_OTHER_PRODUCTS = {
    "retention.local.target.ms": "local.retention.ms",
    "retention.local.target.bytes": "local.retention.bytes",
    "initial.retention.local.target.ms": "",
    "initial.retention.local.target.bytes": "",
    "redpanda.remote.write": "remote.storage.enable",
    "redpanda.remote.read": "remote.storage.enable",
    "confluent.tier.enable": "remote.storage.enable",
    "confluent.tier.local.hotset.ms": "local.retention.ms",
    "confluent.tier.local.hotset.bytes": "local.retention.bytes",
    "remote.log.msk.disable.policy": "",
    "message.timestamp.difference.max.ms": "message.timestamp.before.max.ms and message.timestamp.after.max.ms",
}

_HUMP = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


def of_plugin(name: str) -> bool:
    """Whether a name that nobody here knows is to be taken for an option of a plug-in."""
    if name.startswith(_DISTRIBUTIONS):
        return True
    first, dot, rest = name.partition(".")
    if not (first and dot and rest) or first in _first_words() or _mistyped(name):
        return False
    known = _known()
    parts = rest.split(".")
    # As ldap.ssl.truststore.location: plug-ins name theirs like Kafka's own, behind a prefix.
    if any(".".join(parts[at:]) in known for at in range(len(parts) - 1)):
        return True
    return not get_close_matches(name, known, 1, ALIKE)


def nearest(name: str) -> str:
    """A hint at the option that a wrong name may have meant, or at where such options are."""
    if name in CLIENT_OPTIONS:
        return ". It is a producer or consumer option, so set it in the client"
    near = _mistyped(name) or next(iter(get_close_matches(name, _known(), 1, RELATED)), "")
    if near and may_propose(name, near):
        return f": did you mean {near}?"
    own = ", ".join(each for each in BROKER_OPTIONS if each.startswith("kbroker."))
    return f". Use the broker configs from Kafka's server.properties, or kbroker's own options ({own})"


def nearest_of_topic(name: str) -> str:
    """A hint at the topic config that a wrong name may have meant: also by the name of the brokers' default for it."""
    for row in TOPIC_OPTIONS.values():
        if (factor := dict(row.falls_back_to).get(name)) is not None:
            unit = unit_of(row.name)
            if factor == 1 or unit is None:  # the typed value keeps its meaning
                return f": did you mean {row.name}?"
            if not may_propose(name, row.name):  # 168 hours must not become 168 ms
                return f". This is a broker config, and the equivalent topic config is in {unit.words}"
            return f": did you mean {row.name}? Its value is in {unit.words}"
    near = _OF_OTHER_PRODUCTS.get(name)
    if near is None:
        similar = get_close_matches(name, TOPIC_OPTIONS, 1, RELATED)
        near = next((each for each in similar if may_propose(name, each)), "")
    return f": did you mean {near}?" if near else ""


def _mistyped(name: str) -> str:
    """The option with the same words: in capitals, with other signs between them, in another order, without the first."""
    written = re.sub("[-_]", ".", (name if name.isupper() else _HUMP.sub(".", name)).lower())
    written = written.removeprefix("kafka.")
    written = _FORMER_NAMES.get(written, written)
    known = _known()
    if written in known:
        return written
    words = sorted(written.split("."))
    return next(
        (each for each in known if each.endswith(f".{written}") or sorted(each.split(".")) == words), ""
    )


@cache
def _known() -> dict[str, None]:
    """The names to think of, those that do something here first."""
    return dict.fromkeys([*BROKER_OPTIONS, *KNOWN, *TOPIC_OPTIONS])


@cache
def _first_words() -> frozenset[str]:
    """With what the names of options that do something here begin, and data.dir: no plug-in calls its own so."""
    return frozenset(
        ["data", *(name.partition(".")[0] for name, row in BROKER_OPTIONS.items() if not row.inert)]
    )
