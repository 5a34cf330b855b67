"""Find the row of a name that is not in `BROKER_OPTIONS`: a listener's option, or one that has no effect here."""

from __future__ import annotations

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.ignored_options import CURES, INERT_DOC, KNOWN, PLUGIN_PREFIXES, REMOVED, REMOVED_PREFIXES
from kbroker.config.listeners import PREFIX, split_option
from kbroker.config.options import LIST, PLUGIN_DOC, STRING, ConfigType, Option
from kbroker.config.topics import TOPIC_OPTIONS

# Options of clients that many secured brokers' files have, and that Kafka ignores there.
_OF_CLIENTS = ("security.protocol", "sasl.mechanism", "sasl.mechanisms", "sasl.oauthbearer.header.urlencode")


def find(name: str) -> Option | None:
    """The row of a name that is accepted without having an effect; None: nobody knows it.

    Behind "listener.name.<listener>." (and there behind a SASL mechanism) stand broker options; those of TLS and SASL act.
    """
    row = KNOWN.get(name)
    if row is not None:
        return row
    if name.startswith(PREFIX):
        return _of_listener(name)
    if name in CURES:
        return Option(name, ConfigType.UNKNOWN, None, inert=True, cure=CURES[name], doc=INERT_DOC)
    if (
        name in TOPIC_OPTIONS
        or name in REMOVED
        or name in _OF_CLIENTS
        or name.startswith(PLUGIN_PREFIXES + REMOVED_PREFIXES)
    ):
        return Option(name, ConfigType.UNKNOWN, None, inert=True, doc=INERT_DOC)
    from kbroker.config.names import of_plugin

    return Option(name, ConfigType.UNKNOWN, None, inert=True, doc=PLUGIN_DOC) if of_plugin(name) else None


def _of_listener(name: str) -> Option | None:
    _, mechanism, bare = split_option(name)
    if bare in _OF_CLIENTS:
        return Option(name, ConfigType.UNKNOWN, None, inert=True, doc=INERT_DOC)
    if bare in BROKER_OPTIONS and bare.startswith("ssl.") and not mechanism:
        return BROKER_OPTIONS[bare]
    if bare in BROKER_OPTIONS and bare.startswith(("sasl.", "connections.max.reauth.ms")):
        return BROKER_OPTIONS[bare]
    base = KNOWN.get(bare) or BROKER_OPTIONS.get(bare)
    if base is None:
        return None
    kind = base.type if base.type is not LIST else STRING
    return Option(name, kind, None, dynamic=base.dynamic, inert=True, doc=INERT_DOC)
