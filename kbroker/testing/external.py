"""`ExternalBroker`: the methods of `Broker` for a Kafka cluster that is already running.

Because other people may use the same cluster, `reset` and `apply` respect `Ownership`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, Self

from kbroker.model import host_port
from kbroker.testing.contents import Contents, access_to
from kbroker.testing.ownership import TEST_REGISTRY_PREFIX, Ownership
from kbroker.testing.provided_topics import AS_CONFIGURED
from kbroker.testing.remote_broker import RemoteClient
from kbroker.testing.waiting import wait_until
from kbroker.text.bootstrap import parse_servers

if TYPE_CHECKING:
    from kbroker.config.client_files import ClientAccess
    from kbroker.testing.registry import SchemaRegistry


class ExternalBroker(Contents):
    """A Kafka cluster that is already running, with the same methods for topics, records and groups as `Broker`.

    Works with Kafka 2.4 or later, through a PLAINTEXT listener. Methods that talk to the cluster raise
    `ConnectionError` if it cannot be reached, and `TimeoutError` if it does not respond in about 30 seconds.

    Args:
        bootstrap_servers: Comma-separated addresses, as `host:port` or `PLAINTEXT://host:port`.
        alter_existing: Whether `apply` may also change resources that were not created through this object.
        sasl_servers: The listener where users from `create_user` log in, as `SASL_PLAINTEXT://host:port` or
            `SASL_SSL://host:port`.

    Raises:
        ValueError: If an address is invalid or has the wrong security protocol.

    Example::

        from kbroker.testing import Broker, ExternalBroker

        with Broker() as shared, ExternalBroker(shared.bootstrap_servers) as kafka:
            shared.create_topic("theirs")
            kafka.create_topic("ours")
            kafka.reset()
            assert kafka.topics() == ["theirs"]
    """

    _pause_seconds_max = 0.1  # other people may share the cluster

    def __init__(
        self, bootstrap_servers: str, *, alter_existing: bool = False, sasl_servers: str | None = None
    ) -> None:
        super().__init__()
        self._sasl_servers = parse_servers(sasl_servers) if sasl_servers else None
        if self._sasl_servers and self._sasl_servers.protocol not in ("SASL_PLAINTEXT", "SASL_SSL"):
            raise ValueError(
                f"{sasl_servers!r} is not the address of a SASL listener. "
                "Expected SASL_PLAINTEXT://HOST:PORT or SASL_SSL://HOST:PORT."
            )
        servers = parse_servers(bootstrap_servers)
        if servers.protocol not in (None, "PLAINTEXT"):
            raise ValueError(
                f"{bootstrap_servers}: name a listener of plain text, kbroker.testing speaks no other"
            )
        self._target = {"bootstrap": servers.addresses}
        self.bootstrap_servers = ",".join(host_port(*at) for at in servers.addresses)
        self._client = RemoteClient()
        self._created, self._alter_existing = Ownership(), alter_existing

    # -- start and stop. These methods affect only the connections, not the cluster.

    def start(self) -> Self:
        """Check that the cluster responds, and return `self`. Raises `ConnectionError` if it cannot be reached."""
        self._perform("topic_ids", [])
        return self

    def stop(self) -> None:
        """Close the connections to the cluster. The cluster keeps running, and nothing is deleted."""
        self._client.close()

    def restart(self) -> NoReturn:
        """Raise `RuntimeError`, because a test cannot restart an external cluster."""
        self._not_ours("restart")

    def kill(self) -> NoReturn:
        """Raise `RuntimeError`, because a test cannot kill an external cluster."""
        self._not_ours("kill")

    def _not_ours(self, what: str) -> NoReturn:
        raise RuntimeError(
            f"the Kafka at {self.bootstrap_servers} is not ours to {what}: use kbroker.testing.Broker for that test"
        )

    # -- use

    def _perform(self, method: str, *arguments: Any) -> Any:
        return self._client.perform(self._target, method, *arguments)

    def _access(self) -> ClientAccess:
        return access_to(self.bootstrap_servers, None)

    def _sasl_access(self) -> ClientAccess:
        from kbroker.config.client_files import ClientAccess

        if (servers := self._sasl_servers) is None:
            raise RuntimeError(
                "create_user needs the address of the external cluster's SASL listener, such as "
                "SASL_SSL://HOST:PORT. Set KBROKER_TEST_SASL_BOOTSTRAP, or pass `sasl_servers` to ExternalBroker."
            )
        return ClientAccess([host_port(*at) for at in servers.addresses], tls=servers.protocol == "SASL_SSL")

    def _create_topic(self, name: str, partitions: int, config: dict[str, str]) -> None:
        self._perform("create_topic", name, partitions, config, AS_CONFIGURED)
        self._created.topics[name] = None  # `reset` deletes the topic even if the wait fails
        self._created.topics[name] = wait_until(
            lambda: self._perform("id_if_led", name), f"topic {name} has no leaders", self._pause_seconds_max
        )

    def _apply(self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]) -> None:
        from kbroker.testing.applying import Sharing, apply_file, cluster_at

        owns_registry = registry is not None and registry.topic.startswith(TEST_REGISTRY_PREFIX)
        sharing = Sharing(self._created, self._alter_existing, owns_registry)
        url = registry.url if registry else None
        self._compare_ids(list(self._created.topics))
        try:
            apply_file(cluster_at(self.bootstrap_servers), paths, url, environment, sharing=sharing)
        finally:
            with suppress(OSError):  # a connection error must not hide the error of `apply_file`
                self._compare_ids(list(self._created.topics))

    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        from kbroker.testing.applying import cluster_at
        from kbroker.testing.user_creation import create_user

        create_user(cluster_at(self.bootstrap_servers), name, password, acls, created=self._created)

    def _compare_ids(self, names: list[str]) -> None:
        """Record the topic ids of these topics, which this object created.

        A topic that another client has since deleted or recreated no longer counts as created by this object.
        """
        ids = self._perform("topic_ids", names) if names else {}
        for name in names:
            self._created.compare_topic(name, ids.get(name))

    def left_behind(self) -> list[str]:
        """Return a description of each ACL, quota and user created through this object. `reset` does not delete them."""
        return list(self._created.left_behind)

    def _configure_group(self, group: str, config: dict[str, str | None]) -> None:
        values = self._perform("configure_group", group, config)
        self._created.note_group_configs(group, {name: values.get(name) for name in config})

    def reset(self) -> None:
        """Delete the topics that were created through this object. All other topics are kept.

        Raises `KafkaError` if the cluster rejects a deletion.
        """
        there = set(self.topics())
        # Forget topics that another client has deleted, because a new topic with the same name would not be ours.
        self._created.keep_topics(lambda name: name in there)
        self._compare_ids(list(self._created.topics))
        self._created.kept_topics |= there.difference(self._created.topics)
        self._delete(list(self._created.topics))

    def kept_by_reset(self) -> list[str]:
        """Return the topics that an applied file declares, but that `reset` kept because this object did not create them.

        These topics may still contain records from an earlier test run.
        """
        return sorted(self._created.kept_topics & self._created.declared_topics)

    def _delete(self, names: list[str]) -> None:
        if not names:
            return
        self._perform("delete_topics", names)
        self._created.keep_topics(lambda name: name not in names)
        wait_until(
            lambda: not self._perform("topic_ids", names),
            f"{', '.join(names)} not deleted",
            self._pause_seconds_max,
        )
