"""`Users` looks up a user's SCRAM credential, in the configuration and in the cluster state.

The credentials of configured users are derived from their passwords in a thread, and again when the users file changes.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Container, Iterable, Mapping
from functools import partial
from hashlib import blake2b
from typing import NamedTuple, Protocol

from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads, Timer
from kbroker.security.credentials import ScramCredential
from kbroker.security.sasl.scram import BY_CODE, ITERATIONS_MIN, Mechanism, salt_of

logger = logs.get_logger("security")

# The interval at which the users file is reread.
RELOAD_SECONDS = 5.0

Credentials = Mapping[str, Mapping[int, ScramCredential]]  # by user, then by the mechanism's code


class StoredUsers(Protocol):
    """The part of the cluster's state that holds users."""

    @property
    def scram_users(self) -> Credentials: ...

    @property
    def scram_salt_key(self) -> bytes: ...


class _Derived(NamedTuple):
    fingerprint: bytes  # an HMAC of the passwords under the salt key, used to detect changes
    credentials: Credentials


class Users:
    """The SCRAM users of one broker. A user in the configuration overrides one of the same name in the cluster state."""

    def __init__(
        self,
        stored: StoredUsers,
        read_passwords: Callable[[], dict[str, str]],
        *,
        clock: Clock,
        threads: Threads,
        random: Random,
    ) -> None:
        self._stored = stored
        self._read_passwords = read_passwords
        self._clock = clock
        self._threads = threads
        self._own_salt_key = random.getrandbits(256).to_bytes(32, "big")
        self._derived = _Derived(b"", {})
        self._timer: Timer | None = None
        self._stopped = False
        self._logged_failure = ""
        self._on_deleted: Callable[[list[str]], None] = lambda users: None

    def on_deleted(self, call: Callable[[list[str]], None]) -> None:
        """Call `call` with the users that have just lost their last credential."""
        self._on_deleted = call

    def stored_deleted(self, users: list[str]) -> None:
        """Handle the deletion of users from the cluster state. Those that the configuration names still exist."""
        self._report_deleted(users, self.configured)

    def _report_deleted(self, users: Iterable[str], remaining: Container[str]) -> None:
        if deleted := [user for user in users if user not in remaining]:
            self._on_deleted(deleted)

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

    def start(self, done: Callable[[BaseException | None], None]) -> None:
        """Derive the configured users' credentials, call `done` with the error or None, and keep polling for changes."""
        self._load(done)

    def stop(self) -> None:
        """Stop polling the users file."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _load(self, done: Callable[[BaseException | None], None]) -> None:
        def loaded(derived: _Derived | None, error: BaseException | None) -> None:
            if derived is not None and derived is not self._derived:
                removed = [user for user in self.configured if user not in derived.credentials]
                self._derived = derived
                logger.info("configured users loaded", users=len(derived.credentials))
                self._report_deleted(removed, self._stored.scram_users)
            if not self._stopped:
                again = partial(self._load, self._log_failure)
                self._timer = self._clock.call_at(self._clock.monotonic() + RELOAD_SECONDS, again)
            done(error)

        self._threads.run(partial(_derive, self._read_passwords, self._salt_key, self._derived), loaded)

    def _log_failure(self, error: BaseException | None) -> None:
        why = str(error or "")
        if why and why != self._logged_failure:
            logger.warning("changed users not taken, the ones before stay", why=why)
        self._logged_failure = why


def _derive(read_passwords: Callable[[], dict[str, str]], salt_key: bytes, before: _Derived) -> _Derived:
    passwords = read_passwords()
    fingerprint = hmac.digest(salt_key, ascii(passwords).encode(), "sha256")
    if fingerprint == before.fingerprint:
        return before
    credentials = {
        user: {
            code: mechanism.derive(password, _salt(salt_key, user, mechanism), ITERATIONS_MIN)
            for code, mechanism in BY_CODE.items()
        }
        for user, password in passwords.items()
    }
    return _Derived(fingerprint, credentials)


def _salt(key: bytes, user: str, mechanism: Mechanism) -> bytes:
    return salt_of(blake2b(f"{mechanism.code} {user}".encode(), key=key).digest())
