"""Prevents a plan from changing the schema registry of another cluster.

The brokers and the registry are configured separately, so a stale environment variable can pair them incorrectly. A
registry does not report which cluster it uses, so this module looks for two signs of a mismatch:

- The registry's address was configured together with other brokers, which a flag has overridden. This blocks only
  deletions, because the flag may point to another listener of the same cluster.
- The cluster has no `_schemas` topic, or that topic does not contain one of the registry's subjects.

Neither sign is proof, because a registry may use another topic or none. A registry that the user specified for this
cluster therefore gets only a warning. The second check is skipped if the client may not read the topic.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import aclosing, suppress
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import body_of, records_of
from kbroker.client.consuming.log_reader import Kind, LogReader
from kbroker.client.errors import ClientError
from kbroker.client.schemas.registry import Registry
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import RecordBatch
from kbroker.provisioning.changes import Plan, Step
from kbroker.provisioning.definitions import WrongDefinition

TOPIC = "_schemas"
# The scan of the `_schemas` topic gives up after this many bytes, so that planning stays fast.
READ_BYTES_MAX = 32 << 20


class Origin(NamedTuple):
    """The way in which the schema registry's address was configured."""

    target: str  # the registry's label in messages
    # True if the registry was set by a flag, or in the same config file as the brokers.
    is_named_for_cluster: bool
    # The environment variable or config file whose broker addresses were overridden by -b, if any.
    overridden: str = ""


async def check(cluster: Cluster, registry: Registry, origin: Origin, plan: Plan) -> None:
    """Raise WrongDefinition, or add a warning, if the plan changes a registry that seems to be another cluster's."""
    steps = {change.step for change in plan.changes if change.type == "schema"}
    if not steps:
        return
    sign = await _sign_in_topic(cluster, await registry.subjects())
    if not sign and origin.overridden and not origin.is_named_for_cluster and Step.DELETE_SUBJECT in steps:
        sign = f"-b overrides only the brokers of {origin.overridden}"
    if not sign:
        return
    doubt = f"the {origin.target} seems to belong to another cluster, since {sign}"
    if not origin.is_named_for_cluster:
        raise WrongDefinition(
            f"{doubt}. Specify this cluster's registry with --schema-registry URL, or pass --without schemas"
        )
    plan.warnings.append(doubt)


async def _sign_in_topic(cluster: Cluster, subjects: Collection[str]) -> str | None:
    with suppress(KafkaError, ClientError):
        [topic] = (await cluster.metadata([TOPIC])).topics
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            return f"this cluster has no topic {TOPIC}"
        if not topic.error_code and subjects and (absent := await _absent(cluster, subjects)):
            return f"this cluster's topic {TOPIC} does not contain the registry's subject {min(absent)}"
    return None


async def _absent(cluster: Cluster, subjects: Collection[str]) -> set[str]:
    """Return the subjects that have no record in `_schemas`. Returns an empty set if the topic was not read completely."""
    reader = await LogReader.open(cluster, TOPIC, [0])
    if 0 not in reader.bounds:
        return set()
    absent, read_bytes = set(subjects), 0
    async with aclosing(reader.forwards(0, range(reader.bounds[0].start, reader.bounds[0].end))) as stretches:
        async for stretch in stretches:
            for batch, kind in stretch.batches:
                read_bytes += batch.size
                if kind is not Kind.MARKER:
                    absent.difference_update(_subjects_in(batch))
            if not absent or read_bytes > READ_BYTES_MAX:
                return set()
    return absent


def _subjects_in(batch: RecordBatch) -> Iterator[str]:
    for record in records_of(batch, body_of(batch)):
        with suppress(ValueError, LookupError, TypeError):  # skip keys that are not JSON or have no subject
            yield str(json.loads(bytes(record.key or b""))["subject"])
