"""Ties a confirmation to what its question showed.

A handler declares what its question is about, on GET and on POST, before it reads `Page.is_confirmed`. The question's
form carries digests of that state. If the digests differ when the form comes back, the handler asks again.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.console.submissions import digest_of


class Question:
    """The topics and facts that a confirmation page shows."""

    def __init__(self) -> None:
        self._topic_ids: dict[str, str] = {}
        self._facts: list[object] = []

    def concerns(self, topic_ids: Mapping[str, str]) -> None:
        """Declare the topics that a change is meant for, with their ids by name."""
        self._topic_ids.update(topic_ids)

    def shows(self, *facts: object) -> None:
        """Declare state on which the user's decision depends. Omit what changes by itself, such as a record count."""
        self._facts += facts

    def forget(self) -> None:
        """Withdraw the topics and facts that were declared so far, before a new preview declares its own."""
        self._topic_ids, self._facts = {}, []

    def fields(self, cluster_id: str | None) -> dict[str, str]:
        """Return the hidden fields that tie a confirmation to its cluster, its topics and its facts."""
        subject = digest_of(cluster_id, sorted(self._topic_ids.items()))
        return {"subject": subject, "facts": digest_of(self._facts)}

    def change_since(self, answer: Mapping[str, str], cluster_id: str | None) -> str | None:
        """Return the reason why a submitted confirmation no longer applies, or None."""
        changed = [
            name for name, value in self.fields(cluster_id).items() if answer.get(name, value) != value
        ]
        if "subject" in changed:
            return "The topic or its cluster has been replaced since you were asked."
        return "The details have changed since you were asked." if changed else None
