"""The registry's `/metrics` in Prometheus' text format. They name no subject, so they need no login."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.registry.replay import Origin
from kbroker.registry.store import Store

METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"


def metrics_text(store: Store, statuses: Mapping[int, int]) -> str:
    """Return all series. `statuses` counts the responses."""
    subjects, ids = store.state.counts()
    families: list[tuple[str, str, Mapping[str, int]]] = [
        ("subjects", "Subjects, with the soft-deleted ones.", {"": subjects}),
        ("schemas", "Ids that resolve.", {"": ids}),
        ("ambiguous_ids", "Ids that name several schemas.", {"": len(store.state.ambiguous_ids())}),
        (
            "id_floor_needed",
            "1 if no new id is given out until the operator names a floor.",
            {"": int(store.state.needs_floor)},
        ),
        ("topic_faults", "Settings of the topic that may lose schemas.", {"": store.topic.fault_count}),
        ("topic_losses_total", "Times that the topic lost records.", {"": store.losses}),
        (
            "brokers_failing",
            "1 if the last request to the brokers failed.",
            {"": int(bool(store.topic.trouble))},
        ),
        (
            "responses_total",
            "HTTP responses.",
            {f'{{status="{status}"}}': count for status, count in sorted(statuses.items())},
        ),
        ("appends_lost_total", "Appends that another writer came before.", {"": store.appends_lost}),
        (
            "foreign_batches_total",
            "Batches of another kind of registry.",
            {"": store.batches[Origin.FOREIGN]},
        ),
        (
            "misplaced_batches_total",
            "Batches that were ignored and repaired.",
            {"": store.batches[Origin.MISPLACED]},
        ),
    ]
    lines = []
    for suffix, words, samples in families:
        name, kind = f"kbroker_registry_{suffix}", "counter" if suffix.endswith("_total") else "gauge"
        lines += [f"# HELP {name} {words}", f"# TYPE {name} {kind}"]
        lines += [f"{name}{labels} {value}" for labels, value in samples.items()]
    return "\n".join(lines) + "\n"
