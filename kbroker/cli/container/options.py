"""Computes a container's broker options from environment variables, a mounted file and the image's defaults.

All file access goes through the `Files` protocol.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from kbroker.cli.container.mounts import Mount
from kbroker.cli.container.quorum import cluster_overrides, debezium_node_id, debezium_options, why_alone
from kbroker.config.environment import FILE, PREFIX, from_environment
from kbroker.errors import StartError

DATA_PARENT = "/var/lib/kafka"
DATA = f"{DATA_PARENT}/data"
SECRETS = "/etc/kafka/secrets"
# The defaults of log.dirs in apache/kafka. Many compose files set one of these but mount their volume at DATA.
KAFKA_LOG_DIRS = ("/tmp/kraft-combined-logs", "/tmp/kafka-logs")
# The paths at which users mount the data volume of Bitnami's, Debezium's and Redpanda's images, each with the directory in
# which that image keeps Kafka's data. Redpanda has its own format.
OTHER_VOLUMES = {
    "/bitnami/kafka/data": "/bitnami/kafka/data",
    "/bitnami/kafka": "/bitnami/kafka/data",
    "/bitnami": "/bitnami/kafka/data",
    "/kafka/data": "/kafka/data/{node_id}",
    "/var/lib/redpanda/data": "",
    "/var/lib/redpanda": "",
}

# Variables that name a file in SECRETS, and the option that each one sets. For STORES, the option is set to the
# file's path. For PASSWORDS, it is set to the file's content.
STORES = {
    "KAFKA_SSL_KEYSTORE_FILENAME": "ssl.keystore.location",
    "KAFKA_SSL_TRUSTSTORE_FILENAME": "ssl.truststore.location",
}
PASSWORDS = {
    "KAFKA_SSL_KEY_CREDENTIALS": "ssl.key.password",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS": "ssl.keystore.password",
    "KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "ssl.truststore.password",
}

_HOST = re.compile(r"(?<=://)(\[[^\]]{0,255}\]|[^:,]*)(?=:)")
_JAAS_FILE = re.compile(r"""-Djava\.security\.auth\.login\.config==?["']?(?:file:)?([^\s"']+)""")
# A cluster id need not be a UUID, but it must be safe to store on one line of meta.properties.
_CLUSTER_ID = re.compile(r"[^\s\\]{1,255}")


class Files(Protocol):
    """The container's file system."""

    def read_secret(self, path: str) -> str: ...
    def exists(self, path: str) -> bool: ...
    def mount_at(self, path: str) -> Mount | None: ...


@dataclass(frozen=True, slots=True)
class Options:
    """The options that override the mounted configuration file, and the facts about them to log at startup."""

    overrides: dict[str, str]
    unknown_variables: list[str]
    replaced_log_dir: str | None  # the configured log directory, if the volume at DATA is used instead
    # The path of a volume that seems meant for the data, if the data goes to an anonymous volume instead.
    unused_volume: str | None
    lost_settings: list[str]  # warnings about other images' variables for keeping records
    why_alone: str | None  # a warning if the options suggest a cluster, but this broker runs on its own


def variables_of(arguments: Sequence[str]) -> dict[str, str]:
    """Parse the NAME=VALUE arguments of /etc/kafka/docker/run."""
    variables = {}
    for argument in arguments:
        name, equals, value = argument.partition("=")
        if not (equals and name.isidentifier()):
            raise StartError(
                f"the argument '{name}' is not a variable assignment. Use NAME=VALUE, as in KAFKA_NUM_PARTITIONS=3"
            )
        variables[name] = value
    return variables


def server_arguments(arguments: Sequence[str]) -> tuple[str, dict[str, str]]:
    """Parse the arguments of kafka-server-start into the path of the file and the options that override it."""
    usage = "Usage: kafka-server-start FILE [--override NAME=VALUE]..."
    if not arguments or arguments[0].startswith("-"):
        raise StartError(f"the first argument must be a server.properties file. {usage}")
    overrides = {}
    words = iter(arguments[1:])
    for word in words:
        flag, joined, assignment = word.partition("=")
        name, equals, value = (assignment if joined else next(words, "")).partition("=")
        if flag != "--override" or not equals:
            raise StartError(f"the argument '{flag}' is not a valid override. {usage}")
        overrides[name] = value
    return arguments[0], overrides


def options_of(environment: Mapping[str, str], given: Mapping[str, str], files: Files) -> Options:
    """Compute the broker's options. Environment variables override `given` (the file's options), and defaults come last."""
    plain = {name: text for name, text in environment.items() if name not in STORES and name not in PASSWORDS}
    named_by = {text: name for name, text in plain.items() if name.startswith(PREFIX) and name.endswith(FILE)}
    found = from_environment(plain, lambda path: _secret(named_by[path], path, "", files))
    overrides = _jaas_file(environment) | found.options | _tls_options(environment, files)
    overrides |= debezium_options({**given, **overrides}, environment)
    options = {**given, **overrides}
    if found.foreign:
        from kbroker.cli.container.foreign import refuse_dropped_protection

        for variable in found.foreign:
            refuse_dropped_protection(variable, environment[variable], options)
    of_cluster = cluster_overrides(options)
    overrides |= _listeners(options) | _superseded(options) | of_cluster
    if "node.id" not in options and "broker.id" not in options:
        overrides["node.id"] = "1"

    named = options.get("log.dirs", options.get("log.dir", "")).strip()
    log_dir = _log_dir(named, files)
    if log_dir != named:
        overrides["log.dirs"] = log_dir
    if "kbroker.cluster.id" not in options and (cluster_id := _cluster_id(environment)):
        overrides["kbroker.cluster.id"] = cluster_id
    replaced = named if named and log_dir != named else None
    has_data = _has_data(log_dir, files)
    alone = why_alone(options | of_cluster, environment, has_data=has_data)
    unused = _unused_volume(log_dir, files)
    lost = []
    if found.foreign or "CREATE_TOPICS" in environment:
        from kbroker.cli.container.foreign import lost_storage_settings

        lost = lost_storage_settings(environment, options, log_dir)
    # Existing data must stay accessible, so these problems prevent only the first startup.
    if not has_data and (problems := [*_volume_problems(unused, environment, files), *lost]):
        raise StartError("\n".join(problems))
    return Options(overrides, sorted(found.unknown), replaced, unused, lost, alone)


def _tls_options(environment: Mapping[str, str], files: Files) -> dict[str, str]:
    options = {}
    for variable, option in (STORES | PASSWORDS).items():
        if name := environment.get(variable, "").strip():
            is_store = variable in STORES
            options[option] = (
                posixpath.join(SECRETS, name) if is_store else _secret(variable, name, SECRETS, files)
            )
    return options


def _secret(variable: str, name: str, folder: str, files: Files) -> str:
    """Read the secret in the file `name`, which is the value of `variable`.

    If `name` is not an absolute path and no such file exists, the error omits it, because it may be the secret itself.
    """
    path = posixpath.join(folder, name)
    if not name.startswith("/") and not files.exists(path):
        where = f" in {folder}" if folder else ""
        raise StartError(
            f"{variable} does not point to a readable file{where}. Mount a file that contains the value, "
            "and set the variable to its path"
        )
    try:
        return files.read_secret(path).rstrip("\r\n")
    except StartError as error:
        raise StartError(f"{variable}: {error}") from None


def _jaas_file(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the option for the JAAS file that KAFKA_OPTS sets with -Djava.security.auth.login.config, if any."""
    paths = _JAAS_FILE.findall(environment.get("KAFKA_OPTS", ""))
    return {"kbroker.sasl.jaas.file": paths[-1]} if paths else {}


def _listeners(options: Mapping[str, str]) -> dict[str, str]:
    """Default the listeners to all interfaces, because a published port cannot reach the container's loopback."""
    if options.get("listeners"):
        return {}
    if advertised := options.get("advertised.listeners"):
        if not all(_HOST.search(each) for each in advertised.split(",") if each.strip()):
            raise StartError(
                f"advertised.listeners: '{advertised}' is not a list of NAME://host:port, for example PLAINTEXT://localhost:9092"
            )
        return {"listeners": _HOST.sub("", advertised)}
    return {"listeners": "PLAINTEXT://:9092", "advertised.listeners": "PLAINTEXT://localhost:9092"}


def _superseded(options: Mapping[str, str]) -> dict[str, str]:
    """Clear the obsolete options that Kafka ignores when advertised.listeners is set. Older compose files set both."""
    if not options.get("advertised.listeners"):
        return {}
    return {name: "" for name in ("advertised.host.name", "advertised.port") if name in options}


def _log_dir(named: str, files: Files) -> str:
    """Choose the data directory. `named` is the configured log.dirs, or an empty string.

    DATA is used instead of Kafka's default directories under /tmp, unless such a directory has data or is a mount point.
    A volume at /tmp counts too, but only if log.dirs is set, because a read-only container mounts /tmp as scratch space.
    """
    if not named:
        candidates = [path for path in KAFKA_LOG_DIRS if files.mount_at(path)]
        candidates += [path for path in (DATA, *KAFKA_LOG_DIRS) if _has_data(path, files)]
        return next(iter(candidates), DATA)
    path = named.rstrip("/")
    if path not in KAFKA_LOG_DIRS:
        return named
    is_meant = files.mount_at(path) or files.mount_at("/tmp") is Mount.VOLUME or _has_data(path, files)
    return named if is_meant else DATA


def _unused_volume(log_dir: str, files: Files) -> str | None:
    """Return a volume that was probably meant for the data, if the data goes to the image's anonymous volume."""
    folder = posixpath.normpath(log_dir)
    while folder.startswith(f"{DATA}/") and not files.mount_at(folder):
        folder = posixpath.dirname(folder)
    if folder != DATA or files.mount_at(DATA) is not Mount.ANONYMOUS:
        return None
    paths = (DATA_PARENT, *OTHER_VOLUMES, "/tmp")
    return next((path for path in paths if files.mount_at(path) is Mount.VOLUME), None)


def _volume_problems(unused: str | None, environment: Mapping[str, str], files: Files) -> list[str]:
    """Return the error message about the `unused` volume, if that volume is certainly meant for the data."""
    if (
        unused is None or unused == "/tmp"
    ):  # a volume at /tmp may be the scratch space of a read-only container
        return []
    fix = f"Mount your volume at {DATA} instead"
    # Mounted at DATA, such a volume would look empty, because Kafka's data is in a subdirectory.
    of_kafka = OTHER_VOLUMES.get(unused, "").format(node_id=debezium_node_id(environment) or 1)
    if of_kafka and _has_data(of_kafka, files):
        fix = (
            f"The volume has Kafka's data. To take that data over (docs/moving.md), set KAFKA_LOG_DIRS={of_kafka}. "
            f"Otherwise mount an empty volume at {DATA} instead"
        )
    return [
        f"a volume is mounted at {unused}, but {DATA} is a separate, anonymous volume, so a new container would "
        f"lose all records. {fix}"
    ]


def _cluster_id(environment: Mapping[str, str]) -> str:
    """Return the cluster id to enforce, or an empty string to keep the stored id or generate a random one."""
    cluster_id = environment.get("CLUSTER_ID", "").strip()
    if cluster_id and not (cluster_id.isascii() and _CLUSTER_ID.fullmatch(cluster_id)):
        raise StartError(
            "CLUSTER_ID must be at most 255 ASCII characters without spaces or backslashes. Generate an "
            "id with `kafka-storage random-uuid`"
        )
    return cluster_id


def _has_data(log_dir: str, files: Files) -> bool:
    return files.exists(posixpath.join(log_dir, "meta.properties"))
