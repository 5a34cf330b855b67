"""Runs the schema registry of `kbroker dev` in the console's process, loading it at the first connection."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.dev.services import refuse_waiting
from kbroker.client.errors import ClientError
from kbroker.client.settings import ClientSettings
from kbroker.errors import KafkaError


@asynccontextmanager
async def serving_on_demand(settings: ClientSettings, descriptor: int) -> AsyncIterator[str]:
    """Serve the registry on the listening socket `descriptor` while the block runs. Yields the registry's URL."""
    with socket.socket(fileno=descriptor) as listener:
        listener.set_inheritable(False)
        task = asyncio.create_task(_serve(settings, listener), name="the schema registry")
        try:
            yield f"http://localhost:{listener.getsockname()[1]}"
        finally:
            task.cancel()
            await asyncio.wait([task])


async def _serve(settings: ClientSettings, listener: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        is_wanted = asyncio.Event()
        loop.add_reader(listener, is_wanted.set)
        try:
            await is_wanted.wait()
        finally:
            loop.remove_reader(listener)
        from kbroker.registry.server import serve_embedded

        try:
            with listener.dup() as own:
                await serve_embedded(settings, own)
        except (ClientError, KafkaError) as error:
            refuse_waiting(listener)
            click.echo(
                f"the schema registry has stopped: {say(error)}. It will restart on the next request",
                err=True,
            )
