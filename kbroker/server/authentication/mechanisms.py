"""`Mechanisms`: the SASL options of a broker's listeners, with the users and keys that logins are checked against."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from kbroker.config import Settings
from kbroker.config.sasl import PLAIN, KeySource, SaslOptions, configured_passwords, sasl_options
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads
from kbroker.security.sasl import plain, scram
from kbroker.security.sasl.exchange import Exchange
from kbroker.security.sasl.users import StoredUsers, Users

if TYPE_CHECKING:
    from kbroker.security.sasl.jwks import KeySet

logger = logs.get_logger("security")

NONCE_BITS = 160


class Mechanisms:
    """Makes the exchange of each login."""

    def __init__(
        self, settings: Settings, stored: StoredUsers, *, clock: Clock, threads: Threads, random: Random
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._threads = threads
        self._random = random
        self._key_sets: dict[KeySource, KeySet] = {}
        self.users = Users(
            stored,
            partial(configured_passwords, settings.kbroker_sasl_users, settings.kbroker_sasl_users_file),
            clock=clock,
            threads=threads.pool("users", 1),
            random=random,
        )
        self.options: dict[str, SaslOptions] = {}  # by listener

    def start(self) -> None:
        """Read the options, now and after each change. StartError if those of a listener cannot be used."""
        self.options = {
            at.listener: self._load(at.listener) for at in self._settings.listeners if at.has_sasl
        }
        self._settings.on_change(self._reload)

    def _load(self, listener: str) -> SaslOptions:
        options = sasl_options(self._settings, listener)
        if options.oauth is not None and (source := options.oauth.keys) not in self._key_sets:
            from kbroker.security.sasl.jwks import KeySet  # imports cryptography

            self._key_sets[source] = KeySet(source, clock=self._clock, threads=self._threads.pool("jwks", 2))
            if source.url.startswith("http:"):
                logger.warning(
                    "keys for tokens are read without TLS",
                    listener=listener,
                    cure="use https in sasl.oauthbearer.jwks.endpoint.url: forged keys would let anybody log in",
                )
        return options

    def _reload(self) -> None:
        for listener in self.options:
            try:
                self.options[listener] = self._load(listener)
            except StartError as error:
                logger.warning(
                    "SASL options not taken, the ones before stay", listener=listener, why=str(error)
                )

    def exchange(self, options: SaslOptions, mechanism: str) -> Exchange:
        """Return a new exchange of an enabled mechanism."""
        if mechanism in scram.BY_NAME:
            nonce = f"{self._random.getrandbits(NONCE_BITS):x}"
            return scram.ScramServer(scram.BY_NAME[mechanism], self.users.find, nonce)
        if mechanism == PLAIN:
            if options.plain_passwords is not None:
                return plain.PlainServer(partial(plain.check_listed, options.plain_passwords))
            # one thread: wrong passwords take one core at most
            return plain.PlainServer(
                partial(plain.check_derived, self.users.find, self._threads.pool("logins", 1))
            )
        from kbroker.security.sasl.oauth import OAuthServer

        assert options.oauth is not None
        return OAuthServer(options.oauth, self._key_sets[options.oauth.keys], self._clock.wall_ms)

    def stop(self) -> None:
        """Stop following files and URLs."""
        self.users.stop()
        for key_set in self._key_sets.values():
            key_set.stop()
