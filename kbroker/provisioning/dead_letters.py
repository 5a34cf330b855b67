"""Finds the changes of a plan that would stall a share group, or give up its failed jobs.

Brokers accept any name as a group's dead-letter topic. While that topic takes no letters, the failed jobs wait, and the
group stalls behind them. If the name is then unset, the jobs are archived without letters, so nothing can send them again.
"""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.client import admin
from kbroker.client.cluster import Cluster
from kbroker.client.dead_letters import dead_letters_of
from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.errors import ErrorCode, KafkaError
from kbroker.provisioning.changes import Change, Step
from kbroker.provisioning.pruning import TAKES_DEAD_LETTERS, takes_dead_letters
from kbroker.sizes import counted


async def stalls(cluster: Cluster, changes: Sequence[Change]) -> list[str]:
    """Return a warning for each change after which dead letters cannot be written."""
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
    """Return a sentence for each group that loses its dead-letter topic while failed jobs may wait for it."""
    sentences = {}
    for change in changes:
        if not change.before.get(DEAD_LETTER_TOPIC) or change.values[DEAD_LETTER_TOPIC]:
            continue
        try:
            told = await dead_letters_of(cluster, change.name)
        except KafkaError:
            jobs = "an unknown number of failed jobs"
        else:
            if told is None or not told.waiting:
                continue
            jobs = counted(told.waiting_count, "failed job")
        sentences[change.name] = (
            f"{change.entry}: {jobs} will be given up without a dead letter; "
            "`kbroker group describe` tells why letters cannot be written"
        )
    return sentences
