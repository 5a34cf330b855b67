"""Turns a cluster's health report into `kbroker doctor` findings about brokers, partitions, racks and the backup."""

from __future__ import annotations

from kbroker.cli.diagnosis.findings import Finding, failed, ok, warning
from kbroker.client.commands import DEFAULT_CLUSTER, ClusterCommands
from kbroker.client.monitoring.health import Condition, Health, PartitionHealth, some
from kbroker.config.tiering import ENCRYPTION_FIX
from kbroker.text.sizes import counted

_ALL_OF_THEM = "To list the partitions, run `{status}`"
# Ordered by severity, because only the first condition that applies to any partition is reported.
_FINDINGS = {
    Condition.OFFLINE: (
        failed,
        "have no leader",
        f"start the brokers that host them, with their data. {_ALL_OF_THEM}",
    ),
    Condition.REFUSES_WRITES: (
        failed,
        "refuse writes",
        f"start or repair the brokers that host them. {_ALL_OF_THEM}",
    ),
    Condition.UNDER_REPLICATED: (
        warning,
        "are under-replicated",
        "start the missing brokers, or wait until they have caught up",
    ),
}
_SILENT_LEADER = (
    failed,
    "have a leader that does not respond",
    "see the connection checks for that broker in this report",
)


def check_health(health: Health, commands: ClusterCommands = DEFAULT_CLUSTER) -> list[Finding]:
    """Return one finding that summarizes all partitions, followed by findings about brokers, topics, racks and buckets."""
    status = commands.line("cluster status")
    silent = {each.id for each in health.brokers if each.state == "silent"}
    findings = [_partitions(health.partitions, silent, status)]
    if unchecked := health.unchecked_topics:
        cure = (
            "to check every topic, run the command as a user with DESCRIBE and DESCRIBE_CONFIGS on all topics"
        )
        findings.append(warning("topics", unchecked, cure))
    if down := [str(each.id) for each in health.brokers if each.state == "down"]:
        findings.append(warning("brokers", f"down: {some(down)}", "start them, and see their logs"))
    if health.fragile_topics:
        detail = f"{some(health.fragile_topics)} will refuse writes as soon as one broker stops"
        first, *further = health.fragile_topics
        raising = commands.line("topic alter", first, options=["--replication-factor", "3"])
        cure = f"{raising}, with min.insync.replicas unset{'; likewise for the others' * bool(further)}"
        findings.append(warning("replicas", detail, cure))
    if health.rack_risks == []:
        findings.append(ok("racks", "the cluster survives the loss of any one rack"))
    by_fix: dict[str, list[str]] = {}
    for risk in health.rack_risks or ():
        by_fix.setdefault(risk.fix, []).append(risk.reason)
    for fix, (reason, *others) in by_fix.items():
        more = f"; `{status}` lists {len(others)} more rack(s)" if others else ""
        findings.append(warning("racks", reason + more, fix))
    failure = health.backup_failure
    if (backup := health.backup) is not None and (problem := failure or backup.problem):
        probing = DEFAULT_CLUSTER.line("doctor", options=["--bucket", backup.url])
        cure = f"run `{probing}` where the brokers run, and then `{commands.line('backup now')}`"
        findings.append((failed if failure else warning)("backup", problem, cure))
    if problem := health.missing_bucket:
        findings.append(
            warning("tiering", problem, "restart each of these brokers with the cluster's kbroker.bucket.url")
        )
    for id, reason in health.ignored_encryption:
        findings.append(warning("bucket encryption", f"broker {id}: {reason}", ENCRYPTION_FIX))
    return findings


def _partitions(partitions: list[PartitionHealth], silent: set[int], status: str) -> Finding:
    for condition, row in _FINDINGS.items():
        if found := [each for each in partitions if each.condition == condition]:
            is_unreached = all(each.leader in silent for each in found)
            finding, words, cure = _SILENT_LEADER if is_unreached else row
            topics = some(sorted({each.topic for each in found}))
            detail = f"{len(found)} of {len(partitions)} partitions {words}, in {topics}"
            return finding(
                "partitions", f"{detail}; {found[0].name}: {found[0].reason}", cure.format(status=status)
            )
    topic_count = len({each.topic for each in partitions})
    return ok(
        "partitions", f"{len(partitions)} in {counted(topic_count, 'topic')}, all with leaders and in sync"
    )
