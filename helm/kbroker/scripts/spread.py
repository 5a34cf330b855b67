"""Judges how the brokers are spread over zones, for `helm test`. Pure."""

from collections import Counter
from typing import Any

Verdict = tuple[str, str, str | None]  # status, detail, cure

MOVE = (
    "move a broker by cordoning the nodes in the zones with more brokers and deleting the broker's pod "
    "and claim"
)


def judge(zones: dict[int, str], status: dict[str, Any], *, insists: bool) -> Verdict:
    """`zones` has the brokers whose zone is known. Too few zones are a failure only if the release `insists` on three."""
    brokers, counts = status["brokers"], Counter(zones.values())
    said = ", ".join(f"{count} in {zone}" for zone, count in sorted(counts.items()))
    harm = "failed" if insists else "warning"
    if len(brokers) == 1:
        return "warning", "a single broker cannot survive the loss of its zone", "set replicaCount=3"
    if not zones:
        cure = "label the nodes with topology.kubernetes.io/zone, and set brokerRackAwareness.enabled=true"
        return "warning", "the brokers' zones are not known", cure
    if len(zones) < len(brokers):
        return "warning", f"{said}, and the other brokers' zones are not known", "start all brokers"
    if len(counts) < 3:
        cure = f"add nodes in three zones, and {MOVE}"
        return harm, f"{said}: the loss of a zone can stop the cluster", cure
    if max(counts.values()) > 1 and not any(each["rack"] for each in brokers):
        cure = "set brokerRackAwareness.enabled=true, and then run `kbroker cluster balance`"
        return harm, f"{said}, but replicas and voters are placed without regard to zones", cure
    if risks := [each for each in status.get("rack_risks", []) if each["cause"] in ("voters", "crowded")]:
        return harm, f"{said}, but {risks[0]['reason']}", risks[0]["fix"]
    if len(set(counts.values())) > 1:
        cure = MOVE if len(brokers) % len(counts) == 0 else f"set replicaCount to a multiple of {len(counts)}"
        return "warning", f"{said}, so brokers in the smaller zones store more data", cure
    return "ok", said, None
