"""Finds the changes of a plan that would stall a share group, or give up its failed jobs.

Brokers accept any name as a group's dead-letter topic. While that topic takes no letters, the failed jobs wait, and the
group stalls behind them. If the name is then unset, the jobs are archived without letters, so nothing can send them again.
The same happens to each later failed job of a group that still runs, such as one that a file has renamed.
"""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.client import admin
from kbroker.client.cluster import Cluster
from kbroker.client.dead_letters import dead_letters_of
from kbroker.client.groups import describe_group
from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.errors import ErrorCode, KafkaError
from kbroker.provisioning.changes import Change, Step
from kbroker.provisioning.pruning import TAKES_DEAD_LETTERS, takes_dead_letters
from kbroker.sizes import counted


async def stalls(cluster: Cluster, changes: Sequence[Change]) -> list[str]:
    """Return a warning for each change after which dead letters cannot be written or found."""
    warnings, takes_letters = [], {}
    for change in changes:
        if change.step is Step.CREATE_TOPIC or TAKES_DEAD_LETTERS in change.values:
            takes_letters[change.name] = takes_dead_letters(change.values)
            if takes_dead_letters(change.before) and not takes_letters[change.name]:
                warnings.append(
                    f"{change.entry} will take no dead letters, so groups that send theirs there will stall: "
                    f"keep `{TAKES_DEAD_LETTERS}: true` in its configs"
                )
    for change in changes:
        if topic := change.values.get(DEAD_LETTER_TOPIC):
            if former := change.before.get(DEAD_LETTER_TOPIC):
                warnings.append(
                    f"{change.entry} gets another dead-letter topic, so `kbroker group resend` will not find its "
                    f"letters in {former}: send those first"
                )
            if topic not in takes_letters:
                takes_letters[topic] = await _may_take_letters(cluster, topic)
            if not takes_letters[topic]:
                warnings.append(
                    f"{change.entry} may stall after its first failed job, since no topic {topic} takes dead letters: "
                    f"correct the name, or declare the topic with `{TAKES_DEAD_LETTERS}: true`"
                )
    return warnings


async def _may_take_letters(cluster: Cluster, topic: str) -> bool:
    try:
        configs = await admin.describe_configs(cluster, admin.TOPIC, topic, [TAKES_DEAD_LETTERS])
    except KafkaError as error:
        return error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return takes_dead_letters({each.name: each.value for each in configs})


async def losses(cluster: Cluster, changes: Sequence[Change]) -> dict[str, str]:
    """Return a sentence for each group that loses its dead-letter topic, unless it is known not to exist."""
    sentences = {}
    for change in changes:
        topic = change.before.get(DEAD_LETTER_TOPIC)
        if not topic or change.values[DEAD_LETTER_TOPIC]:
            continue
        if loss := await _loss(cluster, change.name, topic):
            sentences[change.name] = f"{change.entry}: {loss}"
    return sentences


async def _loss(cluster: Cluster, group: str, topic: str) -> str | None:
    consequence = f"without its dead-letter topic {topic}, failed jobs get no letter and cannot be sent again"
    try:
        await describe_group(cluster, group)
        told = await dead_letters_of(cluster, group)
    except KafkaError as error:
        if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        return f"it may still exist ({error.code.name}), and {consequence}"
    if told is None or not told.waiting:
        return f"it still exists, and {consequence}"
    return (
        f"{counted(told.waiting_count, 'failed job')} will be given up without a dead letter; "
        "`kbroker group describe` tells why letters cannot be written"
    )
