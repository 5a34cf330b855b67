"""Refuses a start that omits an option with which the previous start kept records for longer.

A topic without its own `retention.ms` or `cleanup.policy` inherits the broker's. If a start loses such an option, for
example because a configuration file was not mounted, the first retention check deletes the topic's older records. The
cluster state has only dynamic configs, so each broker saves these static options in a file in its data directory.

An option is *omitted* if the file has it and this start does not. If the start sets a new value for the same topic
config, with any of its options, the change is deliberate and nothing counts as omitted. An option that was already set
shows no such intent: Kafka's sample configuration has `log.retention.hours=168`, which takes effect as soon as
`log.retention.ms` is missing.

The start is refused only if a topic would keep more records with the omitted option. A broker that has never set any of the
options has no file. Apache Kafka and earlier releases ignore the file.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.cluster.state import ClusterState
from kbroker.config import ResourceType, Settings, TopicConfig
from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.errors import StartError
from kbroker.node import stored_state
from kbroker.observe import logs
from kbroker.seams import Disk
from kbroker.storage.files.text_files import read_properties, write_properties
from kbroker.text.sizes import counted

logger = logs.get_logger("node")

# The name has no leading dot, so that `rm -r DIR/*` removes the file together with the data.
OPTIONS_FILE = "kbroker.retention"
# The broker options that give each topic config its default, in order of precedence, with the factor for their unit.
_AGE_OPTIONS, _POLICY_OPTIONS = (
    dict(TOPIC_OPTIONS[config].falls_back_to) for config in ("retention.ms", "cleanup.policy")
)
_SAVED = (*_AGE_OPTIONS, *_POLICY_OPTIONS)


def check(settings: Settings, state: ClusterState, disk: Disk) -> None:
    """Raise StartError if a topic in `state` would lose records because an option is omitted. Call before registering."""
    if settings.kbroker_retention_suspended:
        return
    refusals = [
        refusal
        for name, text in _omitted(settings, _read(settings, disk)).items()
        if (refusal := _refusal(settings, state, name, text))
    ]
    if refusals:
        raise StartError("\n".join(refusals))


def check_stored(settings: Settings, disk: Disk) -> None:
    """Run `check` on the metadata log in the data directory, if it is readable. Changes no file, and takes no lock."""
    if not _omitted(settings, _read(settings, disk)):
        return
    if (state := stored_state.read(settings, disk, "omitted retention options not checked")) is not None:
        check(settings, state, disk)


def save(settings: Settings, disk: Disk) -> None:
    """Save the options for the next start, if they have changed. Call this after `check`, and before retention runs."""
    saved, options = _read(settings, disk), _valid(settings.static)
    if settings.kbroker_retention_suspended:
        # This start was not checked, so leave the omitted options for the next one.
        options |= _omitted(settings, saved)
    if options == saved:
        return
    try:
        write_properties(disk, _path(settings), options, fsync=settings.kbroker_fsync_before_ack)
    except OSError as error:  # the broker must start on a full disk
        logger.warning("retention options not saved", file=_path(settings), why=str(error))


def _path(settings: Settings) -> str:
    return f"{settings.log_dir}/{OPTIONS_FILE}"


def _read(settings: Settings, disk: Disk) -> dict[str, str]:
    """Return the saved options. A missing or damaged file has none."""
    with suppress(OSError, ValueError):
        return _valid(read_properties(disk, _path(settings)))
    return {}


def _valid(options: Mapping[str, str]) -> dict[str, str]:
    """Return those of the options in `_SAVED` that have a valid value in `options`."""
    return {
        name: "".join(options[name].split())
        for name in _SAVED
        if name in options and BROKER_OPTIONS[name].refusal(options[name]) is None
    }


def _omitted(settings: Settings, saved: Mapping[str, str]) -> dict[str, str]:
    """Return the omitted options with their saved values. For each topic config, only the one that had effect counts."""
    static, omitted = _valid(settings.static), {}
    for names in _AGE_OPTIONS, _POLICY_OPTIONS:
        effective = next((name for name in names if name in saved), None)
        is_deliberate = any(name in static and static[name] != saved.get(name) for name in names)
        if effective is not None and effective not in static and not is_deliberate:
            omitted[effective] = saved[effective]
    return omitted


def _refusal(settings: Settings, state: ClusterState, name: str, text: str) -> str | None:
    """Return the error message if a topic would lose records without the option `name`, whose value was `text`."""
    present, former = _defaults(settings, state, {}), _defaults(settings, state, {name: text})
    topics = [
        topic
        for topic in sorted(state.topics.keys() - INTERNAL_TOPICS)
        if _deletes_more(*(each.topic_config(state.topic_config(topic)) for each in (present, former)))
    ]
    if not topics:
        return None
    others = f" and {counted(len(topics) - 1, 'other topic')}" if topics[1:] else ""
    lower = present.topic_config({}).retention_ms // _AGE_OPTIONS[name] if name in _AGE_OPTIONS else "delete"
    return (
        f"the previous start had {name}={text}, and without that option topic {topics[0]}{others} would lose "
        f"records. Set {name}={text} again. To delete those records on purpose, start once with {name}={lower}. "
        f"In the image, the option is KAFKA_{name.upper().replace('.', '_')}"
    )


def _defaults(settings: Settings, state: ClusterState, added: Mapping[str, str]) -> Settings:
    """Return settings with the broker's retention defaults, including the dynamic ones, and the static options `added`."""
    static = {
        name: settings.static[name] for name in (*_SAVED, "log.retention.bytes") if name in settings.static
    }
    defaults = Settings({"log.dirs": "/", **static, **added})  # the default directory would need $HOME
    shared, own = (state.config(ResourceType.BROKER, name) for name in ("", str(settings.node_id)))
    defaults.apply_dynamic("", shared | own)
    return defaults


def _deletes_more(present: TopicConfig, former: TopicConfig) -> bool:
    if "delete" not in present.cleanup_policy:
        return False
    if "delete" not in former.cleanup_policy:
        return present.retention_ms >= 0 or present.retention_bytes >= 0
    return present.retention_ms >= 0 and not 0 <= former.retention_ms <= present.retention_ms
