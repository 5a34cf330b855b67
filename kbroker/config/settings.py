"""`Settings` resolves a broker's options, and its topics' configs, from dynamic, static and default values.

It does not read the cluster metadata. The caller passes in the dynamic values with `apply_dynamic`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from kbroker.config import folder
from kbroker.config import listeners as lst
from kbroker.config.broker import BROKER_OPTIONS, BrokerOptions
from kbroker.config.given import WrongOptions, check_given, hide_stray_lines, shown, without_secret
from kbroker.config.options import BadValue, Option
from kbroker.config.properties import parse_lines
from kbroker.config.tiering import SYSTEM_ENABLE
from kbroker.config.topics import TOPIC_OPTIONS, TopicConfig
from kbroker.errors import StartError
from kbroker.model import DECOMPRESSED_MAX_OPTION, STORED_BATCH_BYTES_MAX, BrokerId, Endpoint, host_port

if TYPE_CHECKING:
    from kbroker.config.cluster import ClusterOptions
    from kbroker.config.tls import TlsOptions

_SECURITY_WORDS = ("ssl.", "sasl.", ".reauth.", ".acl.", ".policy.class.", "super.users")


class Settings(BrokerOptions):
    """A broker's resolved configuration: a field for each of `BrokerOptions`, and fields derived from several.

    Fields change when dynamic configs change, so read a field at the point of use instead of keeping a copy.
    """

    node_id: BrokerId
    log_dir: str  # the only log directory
    # The endpoints to listen on. An empty host means all interfaces, and localhost means both loopback addresses.
    listeners: tuple[Endpoint, ...]
    inter_broker_listener: str  # name of the listener between brokers
    cluster: ClusterOptions | None  # None for a standalone broker

    def __init__(
        self,
        static: Mapping[str, str],
        *,
        environment: Mapping[str, str] | None = None,
        host_name: Callable[[], str] | None = None,
    ) -> None:
        # The reason for each dynamic value that cannot be parsed. Such a value is treated as not set.
        self.unfit: dict[str, str] = {}
        self.static = dict(static)  # the startup options
        self.dynamic: dict[str, str] = {}  # the dynamic configs of this broker
        self.dynamic_default: dict[str, str] = {}  # the dynamic cluster-wide defaults
        self._topics: WeakValueDictionary[frozenset[tuple[str, str]], TopicConfig] = WeakValueDictionary()
        self._plain_topic: TopicConfig | None = None  # cached for topics without overrides
        self.environment = environment or {}
        if self.static.get("config.providers"):
            self._resolve_placeholders()
        # Descriptions of the startup options that have no effect in kbroker, for the log.
        self.ignored = check_given(self.static, self.option)
        self._on_change: list[Callable[[], None]] = []
        self._take_one_id()
        self._resolve()
        self._host_name = host_name or _host_name
        self._derive(self.environment)
        self._check_protections()

    @classmethod
    def load(
        cls,
        file: Mapping[str, str] | str | os.PathLike[str] | None = None,
        overrides: Sequence[str] = (),
        *,
        environment: Mapping[str, str] | None = None,
        host_name: Callable[[], str] | None = None,
    ) -> Settings:
        """Load the settings from a `server.properties` (a path or a mapping) and "name=value" `overrides`, which win.

        `environment` supplies XDG_DATA_HOME, HOME and the variables in placeholders. Raises StartError with the option,
        its value and the fix if an option is invalid.
        """
        lines: dict[str, int] = {}  # the line number of each option that comes from the file
        if file is None or isinstance(file, Mapping):
            static = dict(file or {})
        else:
            static = {}
            for name, (value, line) in hide_stray_lines(_read(file), _row_of).items():
                static[name], lines[name] = value, line
        for text in overrides:
            name, separator, value = text.partition("=")
            if not separator or not name.strip():
                begin = re.sub(r"(?s)[\s:=].*", "...", text)  # the rest may be a password
                raise StartError(f"'{begin}' is not in the format name=value, for example num.partitions=3")
            static[name.strip()] = value.strip()
            lines.pop(name.strip(), None)
        try:
            for name in ("log.dirs", "log.dir"):
                if name in lines:
                    folder.check_uncommented(name, static[name])
            return cls(static, environment=environment, host_name=host_name)
        except WrongOptions as error:
            raise WrongOptions(
                [_placed(sentence, file, lines, static) for sentence in error.sentences]
            ) from None
        except StartError as error:
            raise StartError(_placed(str(error), file, lines, static)) from None

    @cached_property
    def advertised_listeners(self) -> tuple[Endpoint, ...]:
        """The addresses that clients connect to: one endpoint for each listener name, in the order of `listeners`.

        The first access may block on a host name lookup, if a listener on all interfaces has no advertised host.
        """
        return lst.named(self._advertised, self._host_name)

    @property
    def declared_listeners(self) -> set[str]:
        """The names of all declared listeners, including controller listeners and custom names in the protocol map."""
        mapped = {
            name
            for name, protocol in lst.parse_protocol_map(self.protocol_map_option).items()
            if name != protocol
        }
        controllers = {name.upper() for name in self.controller_listener_names or ()}
        return mapped | controllers | {at.listener for at in self.listeners}

    # Values ----------------------------------------------------------------------------------------------------

    def value(self, name: str) -> Any:
        """The typed value of any broker option that Kafka or kbroker knows, by its name; KeyError for other names."""
        row = self.option(name)
        if row is None:
            raise KeyError(name)
        return self.found(name, row)

    @property
    def static_min_insync_replicas(self) -> int | None:
        """The `min.insync.replicas` that the broker was started with; None if it was not given."""
        text = self.static.get("min.insync.replicas")
        return None if text is None else int(text)

    @property
    def static_cordoned(self) -> bool:
        """Whether the broker was started with a `cordoned.log.dirs` that names its log directory."""
        return any(map(self.names_log_dir, self.static.get("cordoned.log.dirs", "").split(",")))

    @property
    def stored_batch_bytes_max(self) -> int:
        """The size limit for decompressing a batch that is already stored in a log. Dynamic configs do not change it."""
        return max(self.kbroker_batch_decompressed_bytes_max, STORED_BATCH_BYTES_MAX)

    @property
    def forbids_tiering(self) -> bool:
        """Whether `remote.log.storage.system.enable` is explicitly false. Leaving it unset allows tiering."""
        return self.is_set(SYSTEM_ENABLE) and not self.remote_log_storage_system_enable

    @property
    def joins_with_default_id(self) -> bool:
        """Whether `kbroker.cluster.seed` is set but `node.id` is not, which suggests that the id was forgotten."""
        return bool(self.kbroker_cluster_seed) and "node.id" not in self.static

    def names_log_dir(self, entry: str) -> bool:
        """Tell whether an entry of `cordoned.log.dirs` stands for the log directory."""
        entry = entry.strip()
        return entry == "*" or (bool(entry) and os.path.abspath(entry) == os.path.abspath(self.log_dir))

    def option(self, name: str) -> Option | None:
        """Return the declaration of a broker option, even one that has no effect, or None if the name is unknown."""
        return _row_of(name)

    def is_public(self, name: str) -> bool:
        """Return whether a broker option's value may be logged or backed up, because it is known and not sensitive."""
        row = self.option(name)
        return row is not None and not row.sensitive

    def found(self, name: str, row: Option) -> Any:
        """Return the typed value of the option `name`, which `row` declares. `name` may have a listener prefix."""
        if name == "broker.id":
            return self.node_id  # broker.id is an alias of node.id, even if neither is set
        if name == DECOMPRESSED_MAX_OPTION:
            return self.kbroker_batch_decompressed_bytes_max
        prefix = name.removesuffix(row.name)
        return self._found(row, prefix)

    def tls(self, listener: str, dynamic: Mapping[str, str] | None = None) -> TlsOptions:
        """Return a listener's TLS options.

        Values with the listener's prefix override the broker's.

        If `dynamic` is passed, it is used instead of this broker's dynamic configs, to preview a change.
        """
        from kbroker.config.tls import TlsOptions

        prefix = f"{lst.PREFIX}{listener.lower()}."
        layers = None if dynamic is None else (dynamic, self.dynamic_default, self.static)
        values = {
            row.attribute.removeprefix("ssl_"): self._found(row, prefix, layers)
            for name, row in BROKER_OPTIONS.items()
            if name.startswith("ssl.") and name != "ssl.principal.mapping.rules"
        }
        has_sasl = any(at.has_sasl for at in self.listeners if at.listener == listener)
        if has_sasl and not any(f"{prefix}ssl.client.auth" in layer for layer in layers or self._layers()):
            # Without a listener prefix, ssl.client.auth does not apply to SASL_SSL listeners (KIP-684).
            values["client_auth"] = "none"
        return TlsOptions(**values)

    def of_listener(self, listener: str, name: str, mechanism: str = "") -> Any:
        """Return a listener's value of an option, trying the mechanism prefix, the listener prefix, and then no prefix."""
        prefix = f"{lst.PREFIX}{listener.lower()}."
        if self.is_set(f"{prefix}{mechanism.lower()}.{name}"):
            prefix += f"{mechanism.lower()}."
        row = self.option(name)
        assert row is not None
        return self._found(row, prefix)

    def is_set(self, name: str) -> bool:
        """Tell whether an option of exactly this name has a static or a dynamic value."""
        return any(name in layer for layer in self._layers())

    def tls_listeners(self, names: Iterable[str]) -> list[str]:
        """Return the TLS listeners that any of the options affects. An ssl.* option without a prefix affects them all."""
        found = [endpoint.listener for endpoint in self.listeners if endpoint.has_tls]
        given = tuple(names)
        return [
            listener
            for listener in dict.fromkeys(found)
            if any(name.startswith(("ssl.", f"{lst.PREFIX}{listener.lower()}.ssl.")) for name in given)
        ]

    def links_brokers(self, listener: str) -> bool:
        """Tell whether other brokers connect to a listener."""
        names = (self.inter_broker_listener, *map(str.upper, self.kbroker_cluster_listeners))
        return self.cluster is not None and listener in names

    def check_exposure(self, insecure: bool) -> None:
        """Raise StartError if other machines can reach a listener that lacks TLS or authentication, unless `insecure`."""
        for endpoint in self.listeners:
            if insecure or lst.is_loopback(endpoint.host) or endpoint.protocol == "SASL_SSL":
                continue
            secured = endpoint.protocol == "SSL"
            if secured and self.tls(endpoint.listener).client_auth == "required":
                continue
            where = f"listener {endpoint.listener}://{host_port(endpoint.host, endpoint.port)}"
            if endpoint.host not in lst.EVERY_ADDRESS:
                _must_resolve(endpoint.host)
            if endpoint.has_sasl:
                raise StartError(
                    f"{where} lets other machines send passwords and records without TLS. Change its "
                    "protocol to SASL_SSL, bind it to localhost, or start with --insecure"
                )
            if secured:
                raise StartError(
                    f"{where} lets other machines connect without a client certificate. Set "
                    "ssl.client.auth=required, bind it to localhost, or start with --insecure"
                )
            raise StartError(
                f"{where} lets other machines connect without TLS or authentication. Bind it to localhost, "
                "change its protocol to SASL_SSL (or SSL with ssl.client.auth=required), or start with "
                "--insecure"
            )

    def topic_config(self, overrides: Mapping[str, str]) -> TopicConfig:
        """Return the resolved config of a topic with these overrides. Equal overrides share one object."""
        if not overrides:
            if self._plain_topic is None:
                self._plain_topic = self._topic(overrides)
            return self._plain_topic
        key = frozenset(overrides.items())
        config = self._topics.get(key)
        if config is None:
            config = self._topics[key] = self._topic(overrides)
        return config

    def on_change(self, call: Callable[[], None]) -> None:
        """Register a callback that runs after each change of dynamic configs.

        It cannot be removed.

        Use it to rebuild objects that are derived from options, such as a TLS context or a timer.
        """
        self._on_change.append(call)

    def apply_dynamic(self, name: str, values: Mapping[str, str]) -> None:
        """Replace the dynamic configs of the resource `name`: a broker id as text, or "" for the cluster-wide defaults."""
        if name == "":
            self.dynamic_default = dict(values)
        elif name == str(self.node_id):
            self.dynamic = dict(values)
        else:
            return
        self.unfit.clear()
        self._topics.clear()
        self._plain_topic = None
        self._resolve()
        for call in self._on_change:
            call()

    # Looking up ------------------------------------------------------------------------------------------------

    def _layers(self) -> tuple[Mapping[str, str], ...]:
        return self.dynamic, self.dynamic_default, self.static

    def _found(
        self, row: Option, prefix: str = "", layers: tuple[Mapping[str, str], ...] | None = None
    ) -> Any:
        """Return an option's typed value, by precedence: dynamic per-broker, dynamic cluster-wide, static, default.

        The name with `prefix` is tried first. An invalid value is skipped and recorded in `unfit`.
        """
        for name in (prefix + row.name, row.name) if prefix else (row.name,):
            for layer in layers or self._layers():
                text = layer.get(name)
                if text is None:
                    continue
                try:
                    return row.parse(text)
                except BadValue as error:
                    self.unfit[name] = f"{shown(row, text)}: {error}"
        return row.default

    def _resolve(self) -> None:
        """Set each option's attribute to its current value."""
        given = self.dynamic.keys() | self.dynamic_default.keys() | self.static.keys()
        fields = vars(self)
        for name, row in BROKER_OPTIONS.items():
            fields[row.attribute] = self._found(row) if name in given else row.default
        # By default, let a batch decompress to message.max.bytes, because it would be accepted uncompressed.
        if DECOMPRESSED_MAX_OPTION not in given:
            fitting = min(self.message_max_bytes, STORED_BATCH_BYTES_MAX)
            self.kbroker_batch_decompressed_bytes_max = max(
                self.kbroker_batch_decompressed_bytes_max, fitting
            )

    def _topic(self, overrides: Mapping[str, str]) -> TopicConfig:
        values = {}
        for name, row in TOPIC_OPTIONS.items():
            value = None
            text = overrides.get(name)
            if text is not None:
                try:
                    value = row.parse(text)
                except BadValue as error:
                    self.unfit[name] = f"{text}: {error}"
            values[row.attribute] = self._topic_default(row) if value is None else value
        if "segment.bytes" not in overrides and not self.is_set("log.segment.bytes"):
            del values["segment_bytes"]
        return TopicConfig(**values)

    def _topic_default(self, row: Option) -> Any:
        """The value for topics without an override of `row`."""
        for name, factor in row.falls_back_to:
            value = getattr(self, BROKER_OPTIONS[name].attribute)
            if value is not None:
                return value if factor == 1 else value * factor
        return row.default

    # Starting --------------------------------------------------------------------------------------------------

    def _resolve_placeholders(self) -> None:
        from kbroker.config.providers import resolve

        for name, text in self.static.items():
            if "${" in text and (row := self.option(name)) is not None and not row.inert:
                self.static[name] = resolve(name, self.static, self.environment)

    def _take_one_id(self) -> None:
        """Set both `node.id` and its alias `broker.id` from whichever is set. Raises StartError if they differ."""
        given = {name: self.static[name] for name in ("node.id", "broker.id") if name in self.static}
        if len({text.strip() for text in given.values()}) > 1:
            raise StartError(
                f"broker.id={given['broker.id']} and node.id={given['node.id']} set the same option to "
                "different values. Set only node.id"
            )
        for text in given.values():
            self.static |= {"node.id": text, "broker.id": text}

    def _derive(self, environment: Mapping[str, str]) -> None:
        self.log_dir = folder.path_of(self.log_dirs_option or self.log_dir_option, environment)
        protocols = lst.parse_protocol_map(self.protocol_map_option)
        controllers = self.controller_listener_names or ()
        self.listeners = lst.parse_listeners(self.listeners_option, protocols, controllers)
        self._advertised = lst.advertised(self.advertised_listeners_option, self.listeners, controllers)
        self.cluster = self._cluster()
        self.inter_broker_listener = self._inter_broker_listener()
        self._check_roles()
        if self.max_connections_per_ip == 0 and not self.max_connections_per_ip_overrides:
            raise StartError(
                "max.connections.per.ip=0 rejects all connections. Set it to 1 or more, or list the "
                "allowed addresses in max.connections.per.ip.overrides"
            )

    def _cluster(self) -> ClusterOptions | None:
        named = self.kbroker_cluster_voters or self.kbroker_cluster_seed or self.kbroker_cluster_voter_count
        if not (named or self.kbroker_cluster_open):
            return None
        from kbroker.config.cluster import cluster_options

        return cluster_options(self)

    def _inter_broker_listener(self) -> str:
        names = [endpoint.listener for endpoint in self.listeners]
        name = self.inter_broker_listener_name
        if name is None:
            protocol = self.static.get("security.inter.broker.protocol")
            for endpoint in self.listeners:
                if endpoint.protocol == protocol:
                    return endpoint.listener
            if protocol and self.cluster and self.listeners[0].protocol == "PLAINTEXT":
                raise StartError(
                    f"security.inter.broker.protocol={protocol} does not match any listener. Add a listener "
                    f"with that protocol, or set inter.broker.listener.name to one of {', '.join(names)}"
                )
            return names[0]
        if name.upper() not in names:
            raise StartError(
                f"inter.broker.listener.name={name} does not match any listener. Use one of {', '.join(names)}"
            )
        return name.upper()

    def _check_protections(self) -> None:
        """Reject access restrictions that would have no effect, and add other unused security options to `ignored`."""
        names = [
            name
            for name in self.static
            if name == "security.protocol" or any(word in name for word in _SECURITY_WORDS)
        ]
        if not names:
            return
        from kbroker.config.protections import Protections

        protections = Protections(self.static, self.listeners, self.declared_listeners)
        named = {words.split()[0] for words in self.ignored}
        for name in names:
            if (why := protections.why_without_effect(name)) and name not in named:
                self.ignored.append(f"{name} ({why})")
        self.ignored.sort()

    def _check_roles(self) -> None:
        roles = self.static.get("process.roles", "broker")
        if "broker" not in (role.strip() for role in roles.split(",")):
            raise StartError(
                f"process.roles={roles} does not include broker, but every kbroker node is a broker. Set "
                "process.roles=broker"
            )


def _placed(sentence: str, file: object, lines: Mapping[str, int], given: Mapping[str, str]) -> str:
    """Prefix an error message with the file and line of the option that it begins with, and hide possible secrets."""
    name = sentence.partition(" ")[0].partition("=")[0].rstrip(":")
    if name == "listener":  # a message that begins with "listener NAME" is about the `listeners` option
        name = "listeners"
    sentence = without_secret(sentence, name, given.get(name, ""))
    return f"{file} line {lines[name]}: {sentence.lstrip()}" if name in lines else sentence


def _read(path: str | os.PathLike[str]) -> dict[str, tuple[str, int]]:
    try:
        with open(path, "rb") as file:
            data = file.read()
    except OSError as error:
        raise StartError(
            f"{path} cannot be read ({error.strerror}). Specify a server.properties file"
        ) from None
    return parse_lines(data, str(path))


def _row_of(name: str) -> Option | None:
    return BROKER_OPTIONS.get(name) or _inert(name)


def _inert(name: str) -> Option | None:
    """Return the declaration of a per-listener option or an option without effect, or None for an unknown name."""
    from kbroker.config.lookup import find

    return find(name)


def _must_resolve(host: str) -> None:
    import socket

    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise StartError(
            f"listeners: the host {host} cannot be resolved ({error.strerror}). Specify a host that "
            "resolves on this machine"
        ) from None


def _host_name() -> str:
    import socket

    return socket.gethostname()
