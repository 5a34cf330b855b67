"""Runs `kbroker apply` with the values of provisioning, and finds the topic configs among them that delete records."""

import json
import re
import tempfile
from collections.abc import Sequence
from typing import Any

from commands import Outcome, attempt
from kube import Failure

ALLOW_DELETE = "--allow-delete"
# `kbroker apply` refuses these, since the brokers create them.
INTERNAL_TOPICS = ("__consumer_offsets", "__transaction_state", "__share_group_state")
# The file's names for the values' keys, where they differ.
FILE_KEYS = {
    "replicationFactor": "replication_factor",
    "config": "configs",
    "transactionalId": "transactional_id",
}
# The configs that together decide which records a topic keeps. A plan does not say which of them causes a loss,
# and the brokers compare some of them with each other.
RETENTION_CONFIGS = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "local.retention.ms",
    "local.retention.bytes",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "delete.retention.ms",
    "remote.storage.enable",
    "kbroker.retention.suspended",
)

Deletions = dict[str, dict[str, str]]  # new config values by topic


def file_of(topics: list[Any], acls: list[Any], quotas: list[Any]) -> dict[str, Any]:
    """Return the values as a file of `kbroker apply`, without the internal topics."""

    def renamed(entry: dict[str, Any]) -> dict[str, Any]:
        return {FILE_KEYS.get(key, key): value for key, value in entry.items()}

    limits: dict[str, dict[str, float]] = {}
    for quota in quotas:
        limits.setdefault(quota["user"], {}).update(quota["config"])
    return {
        "topics": [renamed(each) for each in topics if each["name"] not in INTERNAL_TOPICS],
        "acls": list(map(renamed, acls)),
        "quotas": [{"entity": {"user": user}, "limits": each} for user, each in limits.items()],
    }


class WouldDelete(Failure):
    """Nothing was applied, because the plan deletes records."""


def apply(content: dict[str, Any], *flags: str, leaving: Sequence[Any] = ()) -> None:
    """Apply a file, and print the changes. Nothing is pruned.

    `leaving` has the ACLs that the job removes next. They are not reported as kept, and the count of changes, which
    would omit them, is not printed.
    """
    content = content | {"acls": [*content["acls"], *leaving]}
    outcome = _attempt(content, "--yes", *flags)
    if outcome.failed:
        kind = WouldDelete if ALLOW_DELETE in outcome.problem else Failure
        raise kind(f"{outcome.stdout}{outcome.stderr}".strip())
    report = outcome.stdout + outcome.stderr
    print(re.sub(r"(?m)^[\d,]+ changes? made.*\n", "", report) if leaving else report, end="", flush=True)


def deletions(topics: list[Any]) -> Deletions:
    """Return the configs of these topics that would delete records. Changes nothing."""
    configured = [{"name": each["name"], "config": each["config"]} for each in topics if each.get("config")]
    outcome = _attempt(file_of(configured, [], []), "--dry-run", "--output=json")
    if outcome.failed:
        raise Failure(outcome.problem)
    return {
        each["name"]: {name: text for name, text in each["values"].items() if name in RETENTION_CONFIGS}
        for each in json.loads(outcome.stdout)["changes"]
        if each["needs"] == ALLOW_DELETE
    }


def described(found: Deletions) -> list[str]:
    return [
        f"provisioning {' '.join(map('='.join, sorted(configs.items())))} would delete records of topic {topic}"
        for topic, configs in sorted(found.items())
    ]


def _attempt(content: dict[str, Any], *flags: str) -> Outcome:
    with tempfile.NamedTemporaryFile("w", prefix="provisioning-", suffix=".json") as file:
        json.dump(content, file)
        file.flush()
        outcome = attempt("apply", file.name, "--allow-low-min-isr", *flags)
    return outcome._replace(
        stderr=outcome.stderr.replace(f"{file.name}: line 1:", "the values of provisioning:")
    )
