"""The effect of one request on the cluster, as far as the console knows.

The handler and the error handling fill in an `Outcome`. Error pages use it to say whether a change may have been made,
and `once.py` uses it to decide what to remember about a form.
"""

from __future__ import annotations

import secrets

from kbroker.client.admin.partial_changes import PartlyApplied
from kbroker.client.changes import Changes, Effect
from kbroker.console.failures import is_rejection
from kbroker.console.submissions import Check, Done


class Outcome:
    """The requests that a form has sent to the brokers, and their result. See also `Change`."""

    def __init__(self, changes: Changes) -> None:
        self.changes = changes
        self.change_id = secrets.token_hex(8)
        self.result: Done | None = None
        self.in_effect: Check | None = None
        self.is_unfinished = False
        self._is_rejected = False
        self._may_be_stored = False
        self._is_unchanged = False

    @property
    def may_have_changed(self) -> bool:
        """Whether the brokers were sent a change, and are not known to have rejected all of it."""
        if self._is_unchanged or self.changes.strongest is Effect.READ:
            return False
        return self._may_be_stored or not self._is_rejected

    def note_failure(self, error: BaseException) -> None:
        """Record the error that ends the request. After a clear rejection, the same form can be submitted again."""
        self._is_rejected = is_rejection(error)

    def note_possible_write(self) -> None:
        """Record that an attempt may have stored a record, even if the error that ends the request is a rejection."""
        self._may_be_stored = True

    def note_no_change(self) -> None:
        """Record that nothing was changed, whatever error ends the request."""
        self._is_unchanged = True

    def with_doubt(self, message: str, error: BaseException) -> str:
        """Return an error's message, and add a warning if the outcome of the change is unknown."""
        if not self.may_have_changed or isinstance(error, PartlyApplied):
            return message
        return f"{message.rstrip('.')}. The change may have been made. Check before you try again."
