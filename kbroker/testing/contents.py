"""`Contents`: the methods for writing and inspecting data that `Broker`, `Cluster` and `ExternalBroker` share.

This module validates arguments, `Waits` adds the waits, and `Operations` does the work in the broker process. The
methods use no clock or socket that a test may have patched.
"""

from __future__ import annotations

import posix
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing.folders import absolute
from kbroker.testing.isolation import Isolation
from kbroker.testing.messages import NOW, Stored
from kbroker.testing.provided_topics import AS_CONFIGURED, ProvidedTopics
from kbroker.testing.record import Headers, Record, in_partition
from kbroker.testing.text import config_text, config_texts
from kbroker.testing.waits import GROUP_WAIT_SECONDS, Waits, check_names, check_number

if TYPE_CHECKING:
    from os import PathLike

    from kbroker.children.secured import Secrets
    from kbroker.config.client_files import ClientAccess
    from kbroker.testing.registry import SchemaRegistry
    from kbroker.testing.user import User

    FilePath = str | PathLike[str]

# Makes pytest report an invalid argument or a timeout at the test's own line.
__tracebackhide__ = True

PARTITIONERS = ("murmur2", "crc32")

Text = bytes | str | None


class Contents(Waits):
    """The base class with the methods that `Broker`, `Cluster` and `ExternalBroker` have in common."""

    secure = False  # whether the broker or cluster was created with `secure=True`

    def __init__(self) -> None:
        self.provided_topics = ProvidedTopics()

    @abstractmethod
    def _access(self) -> ClientAccess: ...

    @abstractmethod
    def start(self) -> Self: ...

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def _create_topic(self, name: str, partitions: int, config: dict[str, str]) -> None: ...

    @abstractmethod
    def _delete(self, names: list[str]) -> None: ...

    @abstractmethod
    def _apply(
        self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]
    ) -> None: ...

    @abstractmethod
    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None: ...

    def _append(self, topic: str, partition: int | None, partitioner: str, records: list[Record]) -> Stored:
        stored: Stored = self._perform("append", topic, partition, partitioner, records)
        return stored

    def _configure_group(self, group: str, config: dict[str, str | None]) -> None:
        self._perform("configure_group", group, config)

    def _await_group(self, group: str, topic: str | None = None, partition: int | None = None) -> None:
        """Wait until a group's offsets can be read, and those of the topic or partition if one is given."""

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.stop()

    # `start` and `stop` block only briefly, and do not depend on the caller's event loop. The async methods therefore
    # call them directly, and work with asyncio, trio or any other framework.

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.__exit__(kind, error, trace)

    def create_topic(self, name: str, partitions: int = 1, config: Mapping[str, Any] | None = None) -> str:
        """Create a topic with the default replication factor, wait for its leaders, and return its name.

        Args:
            name: The topic's name.
            partitions: The number of partitions.
            config: Topic configs. Sizes and durations accept units, as in `{"retention.ms": "7d"}`.

        Raises:
            KafkaError: If the topic already exists, or if the name, the number of partitions or a config is invalid.
        """
        self.provided_topics.make_way(self, name)
        self._create_topic(name, partitions, config_texts(config))
        return name

    def delete_topic(self, name: str) -> None:
        """Delete a topic and its records, even if another client created it, and wait until the topic is gone.

        Raises `KafkaError` if the topic does not exist, or if the cluster rejects the deletion.
        """
        self._expect_use(name)
        self._delete([name])

    def client_config(self, client: str) -> dict[str, Any]:
        """Return the settings that a client library needs to connect.

        With `secure=True`, the settings include the CA certificate and the login of the superuser `admin`.

        Args:
            client: "confluent-kafka", "kafka-python" or "aiokafka". Pass the result to confluent-kafka as the first
                argument, and to the other two libraries as keyword arguments.

        Raises:
            ValueError: If `client` is none of these names.
            RuntimeError: If called on a `Broker` or a secured `Cluster` that has not been started.
        """
        from kbroker.testing.user import client_config_for

        return client_config_for(client, self._access)

    def create_user(
        self, acls: Iterable[Mapping[str, Any]] = (), *, name: str | None = None, password: str | None = None
    ) -> User:
        """Create a SCRAM user with the given ACLs on a secured broker, and return the user once it can log in.

        Args:
            acls: Dicts with the fields of an `acls` entry in a `kbroker apply` file, except for `principal`. Each dict
                has `operations`, at least one of `topic`, `group`, `transactional_id` and `cluster`, and optionally
                `prefixed`, `deny` and `host`.
            name: The user's name. The default is a unique name.
            password: The user's password. The default is a random password.

        Raises:
            TypeError: If `acls` is not a list of dicts.
            ValueError: If an ACL is invalid, the name is "*", the password ends with a line break, or the user exists.
            KafkaError: If the broker rejects the user.
            RuntimeError: If the broker is not secured, or an `ExternalBroker` has no `sasl_servers` or no authorizer.

        Example::

            from kbroker.testing import Broker

            with Broker(secure=True) as broker:
                user = broker.create_user([{"operations": ["produce"], "topic": "orders"}])
                assert user.client_config("kafka-python")["sasl_plain_username"] == user.name
        """
        from dataclasses import replace

        from kbroker.config.client_files import Login
        from kbroker.security import preset
        from kbroker.testing.user import User

        entries = list(acls)
        if not all(isinstance(each, Mapping) for each in entries):
            raise TypeError(
                "`acls` must be a list of dicts, such as [{'operations': ['produce'], 'topic': 'orders'}]."
            )
        access = self._sasl_access()
        login = Login(
            preset.MECHANISM,
            f"test-{posix.urandom(6).hex()}" if name is None else name,
            posix.urandom(preset.PASSWORD_BYTES).hex() if password is None else password,
        )
        self._create_user(login.user, login.password, [dict(each) for each in entries])
        return User(replace(access, login=login))

    def _sasl_access(self) -> ClientAccess:
        """Return the addresses and TLS settings of the listener where users log in."""
        if not self.secure:
            raise RuntimeError(
                "create_user needs a secured broker. Pass `secure=True`, as in "
                "`kafka_broker_factory(secure=True)`, or run `pytest --kbroker-secure` to secure all fixtures."
            )
        return self._access()

    def apply(
        self,
        file: FilePath | list[FilePath] | tuple[FilePath, ...],
        *later: FilePath,
        schema_registry: SchemaRegistry | None = None,
    ) -> None:
        """Create the topics, configs and other resources that files declare, as `kbroker apply --dev` does.

        Args:
            file: The path of a `kbroker apply` file, or a list of paths.
            *later: More files, which are merged with `file` in the given order.
            schema_registry: The registry for the files' schemas. Without a registry, schemas are skipped.

        Raises:
            ValueError: If a file is missing or invalid, or if a change would delete records. An `ExternalBroker`
                without `alter_existing` also rejects changes to resources that it did not create. Nothing is applied.
            RuntimeError: If the broker or the registry cannot be reached, or if a change cannot be confirmed.
        """
        import os

        files = [*file, *later] if isinstance(file, list | tuple) else [file, *later]
        if not files:
            raise ValueError("apply needs a file, as in apply('kafka.yaml')")
        self._apply([absolute(os.fspath(each)) for each in files], schema_registry, dict(os.environ))

    def configure_group(self, group: str, config: Mapping[str, Any]) -> None:
        """Set configs of a group. The group does not have to exist yet.

        Args:
            group: The group id.
            config: The configs, such as `{"share.auto.offset.reset": "earliest"}`. A value of `None` unsets a config.

        Raises:
            KafkaError: If a config's name or value is invalid.
        """
        texts = {name: None if value is None else config_text(value) for name, value in config.items()}
        self._configure_group(group, texts)

    def produce(
        self,
        topic: str,
        *values: Any,
        key: Any = None,
        headers: Mapping[str, Text] | Iterable[tuple[str, Text]] | None = None,
        partition: int | None = None,
        timestamp: int | None = None,
        partitioner: str = "murmur2",
        value_schema: str | int | None = None,
        key_schema: str | int | None = None,
    ) -> list[Record]:
        """Write one record for each value, and return the records once consumers can read them.

        All records go to the same partition. If the topic does not exist, it is created with `num.partitions`
        partitions. Strings are encoded as UTF-8.

        Args:
            topic: The topic's name.
            *values: The record values. `None` writes a tombstone.
            key: The key of every record.
            headers: The headers of every record, as a dict or as (name, value) pairs.
            partition: The partition to write to. By default, the key selects the partition, and records without a key
                go to partition 0.
            timestamp: The timestamp of every record, in milliseconds since the epoch. The default is the current time.
            partitioner: The hash that maps the key to a partition. "murmur2" matches the Java client, kafka-python and
                aiokafka, and "crc32" matches confluent-kafka and librdkafka.
            value_schema: The schema in the test's registry that encodes the values, which may then be dicts or other
                JSON data. Pass a subject such as "orders-value", "orders-value@2" for a version, or a schema id.
            key_schema: The schema that encodes the key, in the same form.

        Raises:
            TypeError: If no value is passed, if a header value or a key or value without a schema is not bytes, str or
                `None`, or if `headers` is malformed.
            ValueError: If `partitioner` is unknown, if `partition` or `timestamp` is not a non-negative integer, or if a
                schema does not exist or does not match its key or value. Nothing is written.
            RuntimeError: If a schema is passed, but no schema registry is running.
            KeyError: If the topic does not have `partition`.
            KafkaError: If the broker rejects the topic's name or a record, for example because the record is too large.

        Example::

            from kbroker.testing import Broker

            with Broker() as broker:
                placed, paid = broker.produce("orders", "placed", "paid", key="order-1")
                assert (paid.partition, paid.offset, paid.value) == (0, 1, b"paid")
        """
        if not values:
            raise TypeError("produce needs a value, as in produce('orders', b'one'); None is a tombstone")
        if partitioner not in PARTITIONERS:
            raise ValueError(f"partitioner={partitioner!r}: choose among {', '.join(PARTITIONERS)}")
        for name, number in (("partition", partition), ("timestamp", timestamp)):
            if number is not None:
                check_number(name, number)
        time = NOW if timestamp is None else timestamp
        [(key, pairs)] = self._encoded(topic, "key", key_schema, [key], _headers_of(headers))
        encoded = self._encoded(topic, "value", value_schema, values, pairs)
        records = [Record(-1, time, key, value, own) for value, own in encoded]
        try:
            index, places = self._append(topic, partition, partitioner, records)
        except KeyError:
            if topic in self.topics():
                raise
            self._create_unless_there(topic)
            index, places = self._append(topic, partition, partitioner, records)
        self._note_produced(topic, index, places[-1][0])
        placed = zip(places, records, strict=True)
        return in_partition(
            index, [Record(offset, at, key, each.value, each.headers) for (offset, at), each in placed]
        )

    def _encoded(
        self, topic: str, part: str, schema: str | int | None, values: Sequence[Any], headers: Headers
    ) -> list[tuple[bytes | None, Headers]]:
        """Return the bytes of each "key" or "value" (`part`), with the headers of its record."""
        if schema is None:
            return [(_bytes_of(part, value), headers) for value in values]
        from kbroker.testing import schema_records

        return schema_records.encoded(self._access().servers, topic, part, schema, values, headers)

    def records(
        self,
        topic: str,
        partition: int | None = None,
        *,
        isolation: str | None = None,
        decode: bool = False,
    ) -> list[Record]:
        """Return the records that a topic has now, ordered by partition and offset.

        By default, the records of aborted transactions are omitted. If an open transaction hides records, the method
        waits up to three seconds for the transaction to end. With `kbroker_isolate`, records that were written before the
        test began are omitted.

        Args:
            topic: The topic's name.
            partition: The only partition to read. By default, all partitions are read.
            isolation: With "read_committed", stop at the first open transaction instead of waiting. With
                "read_uncommitted", also return the records of open and aborted transactions.
            decode: Whether to decode the keys and values that have a schema id, with the test's registry. They become
                dicts or other JSON data, and all other keys and values remain bytes.

        Raises:
            KeyError: If the topic or partition does not exist. The `kafka_topic` fixture's topic counts as empty until
                the first write creates it.
            TimeoutError: If `isolation` is not set, and an open transaction still hides records after the wait.
            ValueError: If `isolation` is neither "read_uncommitted" nor "read_committed", or a value cannot be decoded.
            RuntimeError: If `decode` is set, but no schema registry is running.
        """
        since = self._isolation.bookmark_of(topic) if self._isolation else None
        found = self._records(topic, partition, isolation, since)
        return self._decoded(topic, found) if decode else found

    def _decoded(self, topic: str, records: list[Record]) -> list[Record]:
        from kbroker.testing import schema_records

        return schema_records.decoded(self._access().servers, topic, records)

    def _isolate(self, topics: list[str]) -> Isolation:
        """Return the object with which `kbroker_isolate` hides the earlier records of these topics."""
        self._isolation = Isolation(topics, partial(self._perform, "bookmarks"))
        return self._isolation

    def _expect_use(self, topic: str) -> None:
        if topic in self.provided_topics.expected:
            self._create_unless_there(topic)

    def _create_unless_there(self, topic: str) -> None:
        try:
            self.create_topic(topic, AS_CONFIGURED)
        except KafkaError as error:
            if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise

    def commit_offsets(
        self, group: str, topic: str, to: str | int | Mapping[int, int] = "latest", *, share: bool = False
    ) -> None:
        """Set a group's offsets before the application starts, so that `auto.offset.reset` does not apply.

        Args:
            group: The group id. The group does not have to exist.
            topic: The topic's name.
            to: "latest" for the current end of every partition, "earliest" for the start, one offset for all
                partitions, or `{partition: offset}`.
            share: Whether to create a share group if the group does not exist.

        Raises:
            KeyError: If the topic or a partition does not exist.
            ValueError: If an argument is invalid.
            RuntimeError: If the group has members.
        """
        from kbroker.testing.waiting import poll_reason

        check_names(group=group, topic=topic)
        pairs = list(to.items()) if isinstance(to, Mapping) else [(None, to)]
        is_named = to in ("earliest", "latest")
        if not is_named and not (
            pairs and all(isinstance(offset, int) and offset >= 0 for _, offset in pairs)
        ):
            raise ValueError(
                f"Invalid to={to!r}. Expected 'earliest', 'latest', an offset or {{partition: offset}}."
            )
        self._expect_use(topic)
        commit = partial(self._check, "commit", group, topic, to if is_named else pairs, share)
        if why := poll_reason(commit, GROUP_WAIT_SECONDS, self._pause_seconds_max):
            raise TimeoutError(f"The offsets of group {group!r} could not be set. {why}")

    def committed_offsets(self, group: str) -> dict[tuple[str, int], int]:
        """Return a group's committed offsets as `{(topic, partition): offset}`.

        For a share group, return its start offsets. For a group that does not exist, return an empty dict.
        """
        _check_group(group)
        self._await_group(group)
        return {(topic, index): offset for topic, index, offset in self._perform("committed", group)}

    def lag(self, group: str, topic: str, partition: int | None = None) -> int:
        """Return the number of offsets by which a group is behind the end of a topic.

        If the group has no committed offset for a partition, all records of that partition count as lag. As in Kafka's
        tools, each transaction marker counts as one record.

        Args:
            group: The group id. The group does not have to exist.
            topic: The topic's name.
            partition: The only partition to count. By default, the lag of all partitions is added up.

        Raises:
            KeyError: If the topic or partition does not exist.
        """
        _check_group(group)
        self._expect_use(topic)
        self._await_group(group, topic, partition)
        return int(self._perform("lag", group, topic, partition))


def _check_group(group: Any) -> None:
    if not isinstance(group, str):
        raise ValueError(f"group={group!r}: give the group's id as text")


def access_to(bootstrap_servers: str, secrets: Secrets | None) -> ClientAccess:
    """Return a client's connection settings. With `secrets`, they include the CA and the administrator's login."""
    from kbroker.config.client_files import ClientAccess

    servers = bootstrap_servers.split(",")
    return secrets.access(servers) if secrets else ClientAccess(servers)


def check_secure_options(names: Iterable[str]) -> None:
    """Raise ValueError if one of these options would replace a part of the security setup."""
    from kbroker.children.secured import conflicting_option

    if name := conflicting_option(names):
        raise ValueError(
            f"{name} cannot be changed on a secured broker. "
            "Remove the option, or pass `secure=False` and configure security yourself."
        )


def _bytes_of(what: str, given: Any) -> bytes | None:
    if given is None:
        return None
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    several = ", and pass several as produce(topic, *values)" if what == "value" else ""
    schema = f". To encode it with the schema registry, pass `{what}_schema`" * (what in ("key", "value"))
    raise TypeError(
        f"a {what} is bytes, str or None, not {type(given).__name__}: serialize it first{several}{schema}"
    )


def _headers_of(given: Any) -> tuple[tuple[str, bytes | None], ...]:
    pairs = list(given.items() if isinstance(given, Mapping) else given or ())
    if not all(
        isinstance(each, tuple | list) and len(each) == 2 and isinstance(each[0], str) for each in pairs
    ):
        raise TypeError(f"headers={given!r}: give a dict or a list of (name, value), with names of type str")
    return tuple((name, _bytes_of("header's value", value)) for name, value in pairs)
