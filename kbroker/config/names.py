"""Distinguishes a mistyped broker option from an option of a Kafka plug-in. Imported only for unknown names.

Kafka accepts any name and passes it to its plug-ins, so real config files contain many plug-in options. These are
accepted, but typos must still be rejected. A plug-in's option is recognized by a first word that kbroker's options do
not use, followed by a dot, as in `ldap.url`.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from functools import cache

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.ignored_options import CLIENT_OPTIONS, KNOWN
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.config.units import unit_of
from kbroker.text.spelling import may_propose

# Similarity cutoffs for difflib. ALIKE allows one or two wrong letters in a typical name, and RELATED allows a loose
# resemblance.
ALIKE, RELATED = 0.85, 0.6

# Option prefixes of Kafka distributions and plug-ins. These names skip the slow comparison with every known option.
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

# Names from early Kafka clients and librdkafka, for which the most similar option would be the wrong suggestion.
_FORMER_NAMES = {"compression.codec": "compression.type"}

# Topic configs of other products and older Kafka versions, each with the config to suggest instead. An empty value
# means that there is no equivalent, even if a name looks similar.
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
    """Return whether an unknown name should be accepted as a plug-in's option, rather than rejected as a typo."""
    if name.startswith(_DISTRIBUTIONS):
        return True
    first, dot, rest = name.partition(".")
    if not (first and dot and rest) or first in _first_words() or _mistyped(name):
        return False
    known = _known()
    parts = rest.split(".")
    # Plug-ins often put a prefix before one of Kafka's own names, as in ldap.ssl.truststore.location.
    if any(".".join(parts[at:]) in known for at in range(len(parts) - 1)):
        return True
    return not get_close_matches(name, known, 1, ALIKE)


def nearest(name: str) -> str:
    """Return a hint for an unknown broker option: the closest known name, or else where to find the right option."""
    if name in CLIENT_OPTIONS:
        return ". It is a producer or consumer option, so set it in the client"
    near = _mistyped(name) or next(iter(get_close_matches(name, _known(), 1, RELATED)), "")
    if near and may_propose(name, near):
        return f": did you mean {near}?"
    own = ", ".join(each for each in BROKER_OPTIONS if each.startswith("kbroker."))
    return f". Use the broker configs from Kafka's server.properties, or kbroker's own options ({own})"


def nearest_of_topic(name: str) -> str:
    """Return a hint that names the topic config that was probably meant by `name`, or "".

    `name` may be a misspelling, or the broker option that supplies the topic config's default.
    """
    for row in TOPIC_OPTIONS.values():
        if (factor := dict(row.falls_back_to).get(name)) is not None:
            unit = unit_of(row.name)
            if factor == 1 or unit is None:  # the unit is the same, so the user's value stays valid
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
    """Return the known option that has the same words as `name`, or "" if there is none.

    Case, separators and word order are ignored, and leading words may be missing.
    """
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
    """Return all known option names, starting with kbroker's own table of broker options."""
    return dict.fromkeys([*BROKER_OPTIONS, *KNOWN, *TOPIC_OPTIONS])


@cache
def _first_words() -> frozenset[str]:
    """Return the first words that mark a name as a broker option rather than a plug-in's.

    These are the first words of the options that have an effect, and "data", to catch the mistaken name data.dir.
    """
    return frozenset(
        ["data", *(name.partition(".")[0] for name, row in BROKER_OPTIONS.items() if not row.inert)]
    )
