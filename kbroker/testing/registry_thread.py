"""`RegistryThread`: a schema registry in a thread with its own event loop. Any other thread may call its methods."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from kbroker.client.connection import Address
from kbroker.client.errors import ClientError
from kbroker.client.sasl import Credentials
from kbroker.client.settings import ClientSettings
from kbroker.errors import KafkaError, StartError
from kbroker.registry.changes import delete_everything
from kbroker.registry.errors import Refusal
from kbroker.registry.server import serving
from kbroker.registry.site import Site
from kbroker.registry.store import Store
from kbroker.testing.messages import CALL_SECONDS_MAX
from kbroker.text.bootstrap import parse_servers
from kbroker.web.listening import LOOPBACK, listen

if TYPE_CHECKING:
    from kbroker.testing.registry_codecs import RegistryCodecs


class _Running(NamedTuple):
    port: int
    store: Store
    loop: asyncio.AbstractEventLoop
    stopping: asyncio.Event
    thread: threading.Thread


class RegistryThread:
    """One registry of a test, started and stopped any number of times."""

    def __init__(self) -> None:
        self._running: _Running | None = None
        self._codecs: RegistryCodecs | None = None  # created on first use, in the registry's event loop

    def start(self, servers: str, port: int, topic: str, login: list[str] | None) -> int:
        """Start the registry, wait until it accepts requests, and return its port.

        For secured brokers, `login` has the CA file, the SASL mechanism, the user and the password.
        """
        settings = ClientSettings(tuple(Address(*each) for each in parse_servers(servers).addresses))
        if login is not None:
            ca_file, mechanism, user, password = login
            trust = {"ssl.truststore.type": "PEM", "ssl.truststore.location": ca_file}
            settings = replace(
                settings, tls=True, ssl_options=trust, sasl=Credentials(mechanism, user, password)
            )
        started: Future[_Running] = Future()
        serve = _serve(settings, port, topic, started)
        threading.Thread(target=asyncio.run, args=(serve,), name="registry", daemon=True).start()
        try:
            self._running = started.result(CALL_SECONDS_MAX)
        except (ClientError, KafkaError) as error:
            raise StartError(f"the schema registry cannot start: {error}") from None
        except TimeoutError:
            started.cancel()
            raise StartError(f"the schema registry did not start within {CALL_SECONDS_MAX:.0f} s") from None
        return self._running.port

    def stop(self) -> None:
        """Stop the registry, and return when its port is free."""
        running, self._running = self._running, None
        if running is not None:
            codecs, self._codecs = self._codecs, None
            if codecs is not None:
                running.loop.call_soon_threadsafe(codecs.close)
            running.loop.call_soon_threadsafe(running.stopping.set)
            running.thread.join(CALL_SECONDS_MAX)

    def reset(self) -> None:
        """Delete all subjects, configs and modes."""

        async def delete(running: _Running) -> None:
            await running.store.catch_up()
            await running.store.write(delete_everything)

        try:
            self._call(delete)
        except Refusal as refusal:
            raise RuntimeError(refusal.message) from None

    def use_codecs(self, method: str, *arguments: Any) -> Any:
        """Run the method "encode" or "decode" of `RegistryCodecs`, and return its result."""
        from kbroker.testing.registry_codecs import RegistryCodecs

        async def use(running: _Running) -> Any:
            self._codecs = self._codecs or RegistryCodecs(f"http://{LOOPBACK}:{running.port}")
            return await getattr(self._codecs, method)(*arguments)

        try:
            return self._call(use)
        except TimeoutError:
            raise TimeoutError(f"could not {method} the records within {CALL_SECONDS_MAX:.0f} s") from None

    def expect_deletion(self) -> None:
        """Make the registry discard its schemas when its topic is deleted, instead of writing them back."""

        async def tell(running: _Running) -> None:
            running.store.expect_deletion()

        self._call(tell)

    def _call(self, work: Callable[[_Running], Coroutine[Any, Any, Any]]) -> Any:
        assert self._running is not None
        return asyncio.run_coroutine_threadsafe(work(self._running), self._running.loop).result(
            CALL_SECONDS_MAX
        )


async def _serve(settings: ClientSettings, port: int, topic: str, started: Future[_Running]) -> None:
    try:
        with listen(LOOPBACK, port, "the registry") as listener:
            async with serving(Site(), settings, listener, topic=topic) as registry:
                if started.set_running_or_notify_cancel():
                    loop, stopping, thread = (
                        asyncio.get_running_loop(),
                        asyncio.Event(),
                        threading.current_thread(),
                    )
                    started.set_result(
                        _Running(listener.getsockname()[1], registry.store, loop, stopping, thread)
                    )
                    await stopping.wait()
    except Exception as error:  # error boundary: `start` raises it again
        if started.done():
            raise
        started.set_exception(error)
