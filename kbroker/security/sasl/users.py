"""`Users` looks up a user's SCRAM credential, in the configuration and in the cluster state.

The credentials of configured users are derived from their passwords in a thread. That takes milliseconds for each user,
so a reload derives only those of new and changed passwords. The credentials of recently removed users are remembered, so
that a file which was read while it was being written does not lock its users out until all are derived again.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from hashlib import blake2b
from typing import NamedTuple, Protocol

from kbroker.config.sasl_users import CONFIGURED_USERS_MAX
from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads, Timer
from kbroker.security.credentials import ScramCredential
from kbroker.security.sasl.scram import BY_CODE, ITERATIONS_MIN, Mechanism, salt_of

logger = logs.get_logger("security")

# The interval at which the users file is reread.
RELOAD_SECONDS = 5.0

Credentials = Mapping[str, Mapping[int, ScramCredential]]  # by user, then by the mechanism's code
# A value that is equal only for the same password, or None if the user does not exist. For a configured user, it is an HMAC
# of the password. The broker never learns a stored user's password, so it uses the credentials, which include random salts.
PasswordId = bytes | Mapping[int, ScramCredential] | None
Done = Callable[[BaseException | None], None]


class StoredUsers(Protocol):
    """The part of the cluster's state that holds users."""

    @property
    def scram_users(self) -> Credentials: ...

    @property
    def scram_salt_key(self) -> bytes: ...


class PasswordSource(Protocol):
    """A set of users that logins are checked against: `Users`, or the JAAS users of one listener."""

    def password_id(self, user: str) -> PasswordId:
        """Return the id of the user's current password."""

    def reload(self, then: Callable[[], None]) -> None:
        """Reread the users without waiting for the next poll, and call `then`, even if their file is invalid."""


# A callback that receives the users that a source has just lost, with their last passwords if those are known.
OnDeleted = Callable[[PasswordSource, Mapping[str, PasswordId]], None]


class _Derived(NamedTuple):
    salt_key: bytes
    password_ids: Mapping[str, bytes]  # by user
    credentials: Credentials
    # The credentials of the recently removed users and then of the current users, by password id.
    remembered: Mapping[bytes, Mapping[int, ScramCredential]]


class Users:
    """The SCRAM users of one broker. A user in the configuration overrides one of the same name in the cluster state."""

    def __init__(
        self,
        stored: StoredUsers,
        read_passwords: Callable[[], dict[str, str]],
        *,
        on_deleted: OnDeleted,
        clock: Clock,
        threads: Threads,
        random: Random,
    ) -> None:
        self._stored = stored
        self._read_passwords = read_passwords
        self._clock = clock
        self._threads = threads
        self._own_salt_key = random.getrandbits(256).to_bytes(32, "big")
        self._derived = _Derived(b"", {}, {}, {})
        self._is_loading = False
        self._waiting: list[Done] = []  # the callbacks for the next load
        self._timer: Timer | None = None
        self._stopped = False
        self._logged_failure = ""
        self._on_deleted = on_deleted

    def stored_deleted(self, users: list[str]) -> None:
        """Handle the deletion of users from the cluster state. Those that the configuration names still exist."""
        self._report_deleted((user for user in users if user not in self.configured), {})

    def _report_deleted(self, users: Iterable[str], former: Mapping[str, bytes]) -> None:
        if deleted := {user: former.get(user) for user in users}:
            self._on_deleted(self, deleted)

    def password_id(self, user: str) -> PasswordId:
        """Return the id of the user's current password."""
        return self._derived.password_ids.get(user) or self._stored.scram_users.get(user)

    @property
    def configured(self) -> Credentials:
        """The credentials of the users that the configuration names."""
        return self._derived.credentials

    @property
    def _salt_key(self) -> bytes:
        """The secret from which the salts of unknown and configured users are derived.

        The salt of a user in the cluster state is the same on every broker and after a restart. Once such a user exists,
        all other salts must be equally stable, or a client could tell which users exist.
        """
        return self._stored.scram_salt_key or self._own_salt_key

    def find(self, user: str, mechanism: Mechanism) -> tuple[ScramCredential, bool]:
        """Return the user's credential and True, or a decoy and False for an unknown user.

        Both cases take the same time.
        """
        no_key = bytes(mechanism.key_size)
        decoy = ScramCredential(_salt(self._salt_key, user, mechanism), ITERATIONS_MIN, no_key, no_key)
        credentials = self.configured.get(user) or self._stored.scram_users.get(user, {})
        found = credentials.get(mechanism.code, decoy)
        return found, found is not decoy

    def start(self, done: Done) -> None:
        """Derive the configured users' credentials, call `done` with the error or None, and keep polling for changes."""
        self._load(done)

    def reload(self, then: Callable[[], None]) -> None:
        """Reread the users file without waiting for the next poll, and call `then`, even if the file is invalid."""
        self._waiting.append(lambda _: then())
        self._load(self._log_failure)

    def stop(self) -> None:
        """Stop polling the users file."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _load(self, done: Done) -> None:
        """Start a load. If one is in progress, it may have read the file already, so another load follows it."""
        self._waiting.append(done)
        if self._is_loading or self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
        waiting, self._waiting, self._is_loading = self._waiting, [], True
        derive = partial(_derive, self._read_passwords, self._own_salt_key, self._salt_key, self._derived)
        self._threads.run(derive, partial(self._loaded, waiting))

    def _loaded(self, waiting: list[Done], derived: _Derived | None, error: BaseException | None) -> None:
        before, self._is_loading = self._derived, False
        if derived is not None and derived is not before:
            self._derived = derived
            logger.info("configured users loaded", users=len(derived.credentials))
            removed = (user for user in before.credentials if self.password_id(user) is None)
            self._report_deleted(removed, before.password_ids)
        if self._waiting:
            self._load(self._log_failure)
        elif not self._stopped:
            again = partial(self._load, self._log_failure)
            self._timer = self._clock.call_at(self._clock.monotonic() + RELOAD_SECONDS, again)
        for done in waiting:
            done(error)

    def _log_failure(self, error: BaseException | None) -> None:
        why = str(error or "")
        if why and why != self._logged_failure:
            logger.warning("changed users not taken, the ones before stay", why=why)
        self._logged_failure = why


def _derive(
    read_passwords: Callable[[], dict[str, str]], id_key: bytes, salt_key: bytes, before: _Derived
) -> _Derived:
    """Return the configured users, or `before` if nothing has changed. Unlike `salt_key`, `id_key` never changes."""
    passwords = read_passwords()
    ids = {each[0]: hmac.digest(id_key, ascii(each).encode(), "sha256") for each in passwords.items()}
    if (salt_key, ids) == (before.salt_key, before.password_ids):
        return before
    former = dict(before.remembered) if salt_key == before.salt_key else {}
    credentials = {
        user: former.pop(ids[user], {})
        or {
            code: mechanism.derive(password, _salt(salt_key, user, mechanism), ITERATIONS_MIN)
            for code, mechanism in BY_CODE.items()
        }
        for user, password in passwords.items()
    }
    remembered = dict(list(former.items())[-CONFIGURED_USERS_MAX:])
    return _Derived(salt_key, ids, credentials, remembered | {ids[user]: credentials[user] for user in ids})


def _salt(key: bytes, user: str, mechanism: Mechanism) -> bytes:
    return salt_of(blake2b(f"{mechanism.code} {user}".encode(), key=key).digest())
