"""`JaasUsers`: the PLAIN users that a listener's JAAS configuration lists in `user_NAME` options."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from hashlib import sha256

from kbroker.security.sasl.users import OnDeleted, PasswordId


class JaasUsers:
    """The JAAS users of one listener. They are unrelated to SCRAM users and other listeners' users of the same name."""

    def __init__(self, reread: Callable[[Callable[[], None]], None], on_deleted: OnDeleted) -> None:
        self._reread = reread
        self._on_deleted = on_deleted
        self.passwords: Mapping[str, str] = {}

    def update(self, passwords: Mapping[str, str]) -> None:
        """Replace the users, and report the deleted ones. An empty password deletes its user, because it admits nobody."""
        deleted = {user: self.password_id(user) for user in self.passwords if not passwords.get(user)}
        self.passwords = passwords
        self._on_deleted(self, deleted)

    def password_id(self, user: str) -> PasswordId:
        """Return the id of the user's current password."""
        password = self.passwords.get(user)
        return sha256(password.encode("utf-8", "surrogatepass")).digest() if password else None

    def reload(self, then: Callable[[], None]) -> None:
        """Reread the JAAS configuration without waiting for the next poll, and call `then`, even if it is invalid."""
        self._reread(then)
