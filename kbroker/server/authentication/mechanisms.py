"""`Mechanisms`: the SASL options of a broker's listeners, with the users and keys that logins are checked against."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from kbroker.config import Settings
from kbroker.config.login_modules import PLAIN
from kbroker.config.sasl import KeySource, SaslOptions, sasl_options
from kbroker.config.sasl_users import configured_passwords
from kbroker.config.text import read_small
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads, Timer
from kbroker.security.credentials import ScramCredential
from kbroker.security.sasl import plain, scram
from kbroker.security.sasl.exchange import Exchange, Outcome
from kbroker.security.sasl.jaas_users import JaasUsers
from kbroker.security.sasl.users import RELOAD_SECONDS, OnDeleted, PasswordSource, StoredUsers, Users

if TYPE_CHECKING:
    from kbroker.security.sasl.jwks import KeySet

logger = logs.get_logger("security")

NONCE_BITS = 160


class Mechanisms:
    """The factory that creates the SASL `Exchange` for each login."""

    def __init__(
        self,
        settings: Settings,
        stored: StoredUsers,
        on_deleted: OnDeleted,
        *,
        clock: Clock,
        threads: Threads,
        random: Random,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._threads = threads
        self._random = random
        self._key_sets: dict[KeySource, KeySet] = {}
        self._warned: set[str] = set()
        # The JAAS file's content when it was last read, or None if it could not be read.
        self._jaas_content: bytes | None = b""
        # The timer for the next read, or None if the file is not polled.
        self._jaas_timer: Timer | None = None
        self.users = Users(
            stored,
            partial(
                configured_passwords,
                settings.kbroker_sasl_users,
                settings.kbroker_sasl_users_file,
                self._warn,
            ),
            on_deleted=on_deleted,
            clock=clock,
            threads=threads.pool("users", 1),
            random=random,
        )
        self.options: dict[str, SaslOptions] = {}  # by listener
        self._jaas_users = {
            at.listener: JaasUsers(self._reread_jaas, on_deleted) for at in settings.listeners if at.has_sasl
        }

    def start(self) -> None:
        """Load the SASL options, and reload them after each change.

        Raises StartError if a listener's options are invalid.
        """
        for listener in self._jaas_users:
            self._use(listener, self._load(listener))
        self._settings.on_change(self._reload)
        if path := self._settings.kbroker_sasl_jaas_file:
            self._follow_jaas_file(path)

    def _follow_jaas_file(self, path: str) -> None:
        def on_read(content: bytes | None, error: BaseException | None) -> None:
            if self._jaas_timer is None:
                return
            self._follow_jaas_file(path)
            if content != self._jaas_content:
                self._jaas_content = content
                self._reload()

        read = partial(self._threads.pool("users", 1).run, partial(read_small, path), on_read)
        self._jaas_timer = self._clock.call_at(self._clock.monotonic() + RELOAD_SECONDS, read)

    def _reread_jaas(self, then: Callable[[], None]) -> None:
        def on_read(content: bytes | None, error: BaseException | None) -> None:
            if self._jaas_timer is not None:
                self._reload()
            then()

        if path := self._settings.kbroker_sasl_jaas_file:
            # `_reload` reads the file on the event loop, so first find out in a thread that a read does not hang.
            self._threads.pool("users", 1).run(partial(read_small, path), on_read)
        else:
            then()

    def _warn(self, sentence: str) -> None:
        """Log a warning only once, because the files that cause it are reread periodically."""
        if sentence not in self._warned:
            self._warned.add(sentence)
            logger.warning("doubtful SASL setting", why=sentence)

    def _load(self, listener: str) -> SaslOptions:
        options = sasl_options(self._settings, listener, self._warn)
        if options.oauth is not None and (source := options.oauth.keys) not in self._key_sets:
            from kbroker.security.sasl.jwks import KeySet  # imports cryptography

            self._key_sets[source] = KeySet(source, clock=self._clock, threads=self._threads.pool("jwks", 2))
            if source.url.startswith("http:"):
                logger.warning(
                    "keys for tokens are read without TLS",
                    listener=listener,
                    cure="use https in sasl.oauthbearer.jwks.endpoint.url, because forged keys would let "
                    "anybody log in",
                )
        return options

    def _reload(self) -> None:
        for listener, before in self.options.items():
            try:
                options = self._load(listener)
            except StartError as error:
                logger.warning(
                    "SASL options not taken, the ones before stay", listener=listener, why=str(error)
                )
                continue
            was_listed = before.plain_passwords is not None and self._settings.kbroker_sasl_jaas_file
            if was_listed and options.plain_passwords is None:
                # Keep an empty password list. Otherwise, removing the JAAS file's last user would let SCRAM users log in
                # with PLAIN.
                options = replace(options, plain_passwords={})
            if options != before:
                self._use(listener, options)
                logger.info("changed SASL options taken", listener=listener)

    def _use(self, listener: str, options: SaslOptions) -> None:
        self.options[listener] = options
        self._jaas_users[listener].update(options.plain_passwords or {})

    def exchange(
        self, listener: str, mechanism: str, on_lookup: Callable[[PasswordSource, str], None]
    ) -> Exchange:
        """Return a new exchange of an enabled mechanism. It calls `on_lookup` before it looks up a user's password."""
        options, jaas_users = self.options[listener], self._jaas_users[listener]

        def find(user: str, scram_mechanism: scram.Mechanism) -> tuple[ScramCredential, bool]:
            on_lookup(self.users, user)
            return self.users.find(user, scram_mechanism)

        def check_listed(user: str, password: str) -> Outcome:
            on_lookup(jaas_users, user)
            # Do not use the passwords in `options`, because the user may have been deleted since the exchange began.
            return plain.check_listed(jaas_users.passwords, user, password)

        if mechanism in scram.BY_NAME:
            nonce = f"{self._random.getrandbits(NONCE_BITS):x}"
            return scram.ScramServer(scram.BY_NAME[mechanism], find, nonce)
        if mechanism == PLAIN:
            if options.plain_passwords is not None:
                return plain.PlainServer(check_listed)
            # Use a single thread, so that a flood of wrong passwords occupies at most one core.
            return plain.PlainServer(partial(plain.check_derived, find, self._threads.pool("logins", 1)))
        from kbroker.security.sasl.oauth import OAuthServer

        assert options.oauth is not None
        return OAuthServer(options.oauth, self._key_sets[options.oauth.keys], self._clock.wall_ms)

    def stop(self) -> None:
        """Stop polling the users file, the JAAS file and the JWKS sources."""
        self.users.stop()
        if self._jaas_timer is not None:
            self._jaas_timer.cancel()
            self._jaas_timer = None
        for key_set in self._key_sets.values():
            key_set.stop()
