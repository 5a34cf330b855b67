"""Checks a cluster in the order in which a client uses it: Metadata, each advertised address, then produce and consume."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from kbroker.cli.advice.fixes import fix_of, say
from kbroker.cli.diagnosis.acls import check_acls
from kbroker.cli.diagnosis.findings import Finding, failed, ok, warning
from kbroker.cli.diagnosis.idle_groups import check_idle_groups
from kbroker.cli.diagnosis.partitions import check_health
from kbroker.cli.diagnosis.probe import AddressSource, Probe, probe
from kbroker.cli.diagnosis.strict import check_root, check_strictly
from kbroker.client.admin import topic_changes
from kbroker.client.admin.survey import Survey, survey
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.consuming.consumer import Chunk, Consumer
from kbroker.client.errors import ClientError, LoginRefused, OtherCluster, ReadOnly, code_of
from kbroker.client.monitoring.health import NO_MAJORITY_CURE, Health
from kbroker.client.settings import ClientSettings
from kbroker.cluster.names import DOCTOR_TOPIC_PREFIX
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from kbroker.protocol.records import Record, build_batch, decode_records
from kbroker.security.certificates import Validity

GROUP = "kbroker-doctor"
# The maximum number of advertised addresses to probe. They are probed concurrently, and any others are skipped.
BROKERS_MAX = 50
READ_SECONDS_MAX = 10.0
TIMEOUT_MS = 10_000
# The clock check warns if the broker's clock and the local clock differ by SKEW_SECONDS, which makes record timestamps
# misleading. It fails above SKEW_SECONDS_MAX, which also distorts retention.
SKEW_SECONDS, SKEW_SECONDS_MAX = 2.0, 60.0
LOOPBACK = ("localhost", "127.0.0.1", "::1")

# Errors to retry, because a broker may not have learned of a newly created topic yet.
NEW_TOPIC = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
REFUSED = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.POLICY_VIOLATION,
    }
)


class Trip(NamedTuple):
    """Settings for the last check, which produces a test record and consumes it again."""

    topic: str | None  # the topic to use, or None to create a temporary topic
    token: str  # a random string that makes the temporary topic's name and the record's value unique
    each_broker: bool = False


async def examine(
    settings: ClientSettings, trip: Trip, routes: Mapping[Address, Address]
) -> AsyncIterator[Finding]:
    """Run all cluster checks, and yield each finding as it is made.

    `routes` maps a broker's address to the address to connect to instead.
    """
    tls = settings.context()
    any_tls = tls or replace(settings, tls=True, ssl_options={}).context()
    assert any_tls is not None
    own = settings.own_certificate() if settings.tls else None
    if own is not None:
        yield _own_certificate(own, time.time())
    usable: list[Address] = []
    for address in settings.bootstrap:
        failures = 0
        source = AddressSource("bootstrap", False, routes.get(address))
        async for finding in _probe_live(address, source, tls, any_tls):
            failures += finding.status == "failed"
            yield finding
        if not failures:
            usable.append(address)
            for finding in await _check_for_stricter_clients(address, source.via or address, settings):
                yield finding
    if not usable:
        return
    cluster = Cluster(
        usable,
        tls,
        sasl=settings.sasl,
        client_id=settings.client_id,
        retry_seconds=TIMEOUT_MS / 1000,
        routes=routes,
        changes=settings.changes,
        commands=settings.commands,
    )
    try:
        async with cluster:
            if settings.sasl is not None:
                yield _logged_in(settings.sasl.mechanism, encrypted=settings.tls)
            async for finding in _examine_cluster(cluster, usable, tls, any_tls, trip):
                yield finding
    except LoginRefused as error:
        yield failed("login", str(error), fix_of(error))
    except OtherCluster as error:
        yield failed("cluster", str(error), "correct -b, or the brokers' advertised.listeners")
    except (ClientError, KafkaError) as error:
        yield failed("cluster", say(error), "see the broker's log for the time of this check")


def _logged_in(mechanism: str, *, encrypted: bool) -> Finding:
    if encrypted:
        return ok("login", f"accepted by {mechanism}")
    return warning(
        "login",
        f"accepted by {mechanism}, without TLS",
        "use a SASL_SSL listener if the network is shared",
    )


async def _check_for_stricter_clients(
    address: Address, via: Address, settings: ClientSettings
) -> list[Finding]:
    """Return warnings if stricter clients (Python 3.13 and later, or librdkafka) would reject the broker's certificate."""
    found = []
    for look in (check_strictly, check_root):
        context = settings.context()
        if context is not None:
            found.append(await asyncio.to_thread(look, address, context, via))
    return [finding for finding in found if finding is not None]


def _own_certificate(found: Validity, now: float) -> Finding:
    check, fault = "our certificate", found.fault(now)
    if fault is None:
        return ok(check, f"valid for {found.days(now)} days")
    if found.holds(now):
        return warning(check, f"it {fault}", "renew the certificate in --cert (ssl.keystore.*)")
    return failed(
        check,
        f"it {fault}",
        "renew the certificate in --cert (ssl.keystore.*), or correct this machine's clock",
    )


async def _examine_cluster(
    cluster: Cluster,
    known: list[Address],
    tls: ssl.SSLContext | None,
    any_tls: ssl.SSLContext,
    trip: Trip,
) -> AsyncIterator[Finding]:
    surveyed = await survey(cluster, with_plan=True)
    for finding in _check_metadata(cluster, surveyed):
        yield finding
    new = [(node, at) for node, at in sorted(cluster.brokers.items()) if at not in known][:BROKERS_MAX]
    looked = await asyncio.gather(
        *(
            _probe(address, AddressSource(f"broker {node}", True, cluster.routes.get(address)), tls, any_tls)
            for node, address in new
        )
    )
    are_usable = all(each.usable for each in looked)
    for (node, address), found in zip(new, looked, strict=True):
        for finding in found.findings:
            yield finding
        if found.usable:
            yield (finding := await _same_cluster(cluster, node, address))
            are_usable &= finding.status != "failed"
    if not surveyed.quorum.has_majority or not are_usable:
        return  # producing a test record would only report the same failure again
    for address in known:
        if address.host not in LOOPBACK and any(at.host in LOOPBACK for at in cluster.brokers.values()):
            yield warning(
                "advertised addresses",
                f"{address} advertises a loopback address, so it is reachable only from this machine",
                "set advertised.listeners to a name that clients on other machines can use",
            )
    for finding in await check_acls(cluster):
        yield finding
    yield await _coordinator(cluster)
    for finding in await check_idle_groups(cluster):
        yield finding
    try:
        async for finding in _round_trip(cluster, trip):
            yield finding
    except ReadOnly as error:
        yield warning("round trip", str(error), "use a profile that is not read-only to run this check")


async def _probe(
    address: Address, source: AddressSource, tls: ssl.SSLContext | None, any_tls: ssl.SSLContext
) -> Probe:
    return await asyncio.to_thread(probe, address, source, tls, any_tls)


async def _probe_live(
    address: Address, source: AddressSource, tls: ssl.SSLContext | None, any_tls: ssl.SSLContext
) -> AsyncIterator[Finding]:
    """Yield a probe's findings while it is still running, because a step can wait seconds for an unresponsive server."""
    loop = asyncio.get_running_loop()
    found: asyncio.Queue[Finding | None] = asyncio.Queue()

    def tell(finding: Finding | None) -> None:
        loop.call_soon_threadsafe(found.put_nowait, finding)

    def look() -> None:
        try:
            probe(address, source, tls, any_tls, tell)
        finally:
            tell(None)

    looking = asyncio.create_task(asyncio.to_thread(look), name=f"probe of {address}")
    while (finding := await found.get()) is not None:
        yield finding
    await looking


def _check_metadata(cluster: Cluster, found: Survey) -> list[Finding]:
    if not cluster.brokers:
        return [
            failed(
                "metadata",
                "the metadata lists no brokers",
                "wait until the broker has started, and see its log",
            )
        ]
    brokers = ", ".join(f"{node} at {at}" for node, at in sorted(cluster.brokers.items()))
    findings = [ok("metadata", f"cluster {cluster.cluster_id}; brokers: {brokers}")]
    if not found.quorum.has_majority:
        detail = (
            "there is no controller. The broker cannot reach a majority of the voters, "
            "and its metadata may be outdated"
        )
        return [*findings, failed("controller", detail, NO_MAJORITY_CURE)]
    if cluster.controller_id not in cluster.brokers:
        findings.append(
            failed(
                "controller",
                "there is no controller",
                "check the brokers' logs to see why they cannot elect a controller",
            )
        )
    return findings + check_health(Health(found), cluster.commands)


async def _same_cluster(cluster: Cluster, node: int, address: Address) -> Finding:
    check = f"broker {node}: cluster"
    try:
        await cluster.at(address)
    except OtherCluster as error:
        found = f"part of another cluster ({error.detail})" if error.detail else "another broker's address"
        return failed(
            check, f"{address} is {found}", f"set advertised.listeners on broker {node} to its own address"
        )
    return ok(check, f"{address} belongs to the same cluster")


async def _coordinator(cluster: Cluster) -> Finding:
    check = "coordinator"
    try:
        connection = await cluster.retry(lambda: cluster.coordinator(GROUP))
    except KafkaError as error:
        cure = "check that offsets.topic.replication.factor does not exceed the number of brokers"
        if error.code == ErrorCode.GROUP_AUTHORIZATION_FAILED:
            cure = f"your own groups may still work. Only this check needs DESCRIBE on the group {GROUP}"
            return warning(check, say(error), cure)
        return failed(check, f"consumer groups have no coordinator: {say(error)}", cure)
    return ok(check, f"found a group coordinator at {connection.address}")


# -- The round trip: producing a test record and consuming it again


async def _round_trip(cluster: Cluster, trip: Trip) -> AsyncIterator[Finding]:
    topic, token = trip.topic, trip.token
    name = topic or f"{DOCTOR_TOPIC_PREFIX}{token}"
    if topic is None:
        made = await _create(cluster, name, len(cluster.brokers) if trip.each_broker else 1)
        yield made
        if made.status == "failed":
            return
    try:
        through = _through_each_broker if trip.each_broker else _send_and_read
        async for finding in through(cluster, name, token):
            yield finding
    finally:
        if topic is None:
            error = (await topic_changes.delete_topics(cluster, [name]))[name]
    if topic is None:
        if error is None:
            yield ok("delete topic", name)
        else:
            yield failed(
                "delete topic",
                f"{name}: {say(error)}",
                cluster.commands.for_administrator.line("topic delete", name),
            )


async def _create(cluster: Cluster, name: str, partitions: int) -> Finding:
    # With LogAppendTime, the Produce response contains the broker's time, which the clock check needs.
    configs = {"message.timestamp.type": "LogAppendTime"}
    try:
        await topic_changes.create_topic(
            cluster, name, partitions=partitions, replicas=topic_changes.DEFAULTS, configs=configs
        )
    except KafkaError as error:
        cure = "see the broker's log"
        if error.code in REFUSED:
            cure = "use --topic NAME to choose a topic that you have access to"
        elif error.code == ErrorCode.INVALID_REPLICATION_FACTOR:
            cure = "set default.replication.factor to at most the number of brokers"
        return failed("create topic", f"{name}: {say(error)}", cure)
    return ok("create topic", name)


async def _through_each_broker(cluster: Cluster, topic: str, token: str) -> AsyncIterator[Finding]:
    try:
        found = await cluster.retry(lambda: cluster.topic(topic), also=NEW_TOPIC)
    except KafkaError as error:
        yield failed("produce", f"{topic}: {say(error)}", _cure_of(error, topic, token, "WRITE"))
        return
    led = {each.leader_id: each.partition_index for each in found.partitions}
    for node in sorted(cluster.brokers):
        if node not in led:
            cure = (
                "uncordon the broker, or use --topic NAME to choose a topic with a partition on each broker"
            )
            yield warning(
                f"broker {node}: produce",
                f"not tested, because this broker does not lead any partition of {topic}",
                cure,
            )
            continue
        async for finding in _send_and_read(cluster, topic, token, led[node]):
            yield finding._replace(check=f"broker {node}: {finding.check}")


async def _send_and_read(
    cluster: Cluster, topic: str, token: str, partition: int = 0
) -> AsyncIterator[Finding]:
    value = token.encode()
    began = time.time()
    try:
        sent = await _send(cluster, topic, partition, value)
    except KafkaError as error:
        yield failed("produce", f"{topic}: {say(error)}", _cure_of(error, topic, token, "WRITE"))
        return
    ended = time.time()
    yield ok(
        "produce", f"offset {sent.base_offset} of {topic}, acknowledged after {(ended - began) * 1000:.0f} ms"
    )
    if sent.log_append_time_ms >= 0:
        yield _clock(sent.log_append_time_ms / 1000, began, ended)
    again = time.monotonic()
    try:
        async with asyncio.timeout(READ_SECONDS_MAX):
            found = await _read(cluster, topic, partition, sent.base_offset)
    except TimeoutError:
        waited = f"the record did not arrive within {READ_SECONDS_MAX:.0f} s"
        yield failed(
            "consume", waited, "check that the partition's replicas are in sync, and see the broker's log"
        )
        return
    except KafkaError as error:
        yield failed("consume", f"{topic}: {say(error)}", _cure_of(error, topic, token, "READ"))
        return
    if found.value != value:
        yield failed(
            "consume",
            "a different record was returned",
            "check the partition's files with `kbroker dump-log --verify FOLDER/*`",
        )
        return
    yield ok("consume", f"the same record, after {(time.monotonic() - again) * 1000:.0f} ms")


async def _send(cluster: Cluster, topic: str, partition: int, value: bytes) -> PartitionProduceResponse:
    batch = build_batch([Record(-1, time.time_ns() // 1_000_000, b"doctor", value)])
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=partition, records=batch)])
    request = ProduceRequest(acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[data])
    response = await cluster.send(request, newest=12, also=NEW_TOPIC)
    part = response.responses[0].partition_responses[0]
    if part.error_code:
        raise KafkaError(code_of(part.error_code), part.error_message)
    assert isinstance(part, PartitionProduceResponse)
    return part


async def _read(cluster: Cluster, topic: str, partition: int, offset: int) -> Record:
    reading = Consumer(cluster, {(topic, partition): offset}).read()
    try:
        async for chunk in reading:
            if isinstance(chunk, Chunk):
                for record in decode_records(chunk.batches[0]):
                    if record.offset == offset:
                        return record
    finally:
        await reading.aclose()
    raise AssertionError("reading ends by itself only with an error")


def _cure_of(error: KafkaError, topic: str, token: str, operation: str) -> str:
    """Return advice for an error from an operation on a topic. `operation` is the ACL operation, such as "READ"."""
    is_temporary = topic == f"{DOCTOR_TOPIC_PREFIX}{token}"
    if error.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED and not is_temporary:
        return (
            f"this check needs {operation} on the topic {topic}. Ask an administrator for that permission "
            "if your application needs it too"
        )
    if error.code in REFUSED:
        return "use --topic NAME to choose a topic that you have access to"
    if error.code in (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND):
        return "set min.insync.replicas to at most the number of replicas, or start the missing brokers"
    if error.code == ErrorCode.KAFKA_STORAGE_ERROR:
        return "the broker's disk is full or failing. See its log"
    return "see the broker's log for the time of this check"


def _clock(broker: float, began: float, ended: float) -> Finding:
    skew = broker - ended if broker > ended else min(broker - began, 0.0)
    if abs(skew) < SKEW_SECONDS:
        return ok("clock", "the broker's and this machine's agree")
    detail = f"the broker's clock is {abs(skew):.0f} s {'ahead of' if skew > 0 else 'behind'} this machine's"
    cure = "synchronize both clocks with NTP, because retention and timestamp lookups depend on them"
    return failed("clock", detail, cure) if abs(skew) > SKEW_SECONDS_MAX else warning("clock", detail, cure)
