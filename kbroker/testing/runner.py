"""`Runner`: runs the `Operations` of a test's brokers, and converts the client's errors to those of the manual.

A test's threads and forked children may call at the same time, and a request can wait on a broker for seconds. Each call
therefore has a `Client` to itself, which is then kept for the next call, because a TLS handshake and a login cost far
more than most operations. A client is never reused after `close`, a timeout or an error such as an unreachable broker.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager
from typing import Any

from kbroker.client.errors import (
    Cause,
    ClientError,
    Disconnected,
    LoginRefused,
    NotArrived,
    Silent,
    Unreachable,
)
from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing.messages import Page
from kbroker.testing.operations import Operations

# Runs an async function in the clients' event loop, and returns its result. Raises TimeoutError if it takes too long.
Run = Callable[[Callable[[], Coroutine[Any, Any, Any]]], Any]


class Runner:
    """Runs operations on one broker or cluster. Any thread but that of the event loop may call the methods."""

    def __init__(self, new_operations: Callable[[], Operations], run: Run) -> None:
        self._new_operations, self._run = new_operations, run
        self._idle: list[Operations] = []
        self._is_closed = False

    def perform(self, method: str, *arguments: Any) -> Any:
        """Call a method of the operations, and return its result.

        "records" returns an iterator of the pages. The first argument of "check_groups" is a method of `GroupChecks`.
        """
        if method == "records":
            return self._records(*arguments)

        async def call() -> Any:
            async with self._borrowed() as operations:
                if method != "check_groups":
                    return await getattr(operations, method)(*arguments)
                from kbroker.testing.group_checks import GroupChecks

                return await getattr(GroupChecks(operations), arguments[0])(*arguments[1:])

        return self._run(call)

    def _records(self, *arguments: Any) -> Iterator[Page]:
        """Yield the pages of `Operations.records`. The time limit applies to each page."""

        async def read() -> AsyncGenerator[Page]:
            async with self._borrowed() as operations:
                async for page in operations.records(*arguments):
                    yield page

        async def next_page() -> Page | None:
            return await anext(pages, None)

        pages = read()
        while page := self._run(next_page):
            yield page

    def close(self) -> None:
        """Close the idle clients now, and the others when their calls end."""

        async def close() -> None:
            self._is_closed = True
            while self._idle:
                await self._idle.pop().client.aclose()

        self._run(close)

    @asynccontextmanager
    async def _borrowed(self) -> AsyncIterator[Operations]:
        operations = self._idle.pop() if self._idle else self._new_operations()
        is_usable = True
        try:
            await operations.client.begin_call()
            yield operations
        except ClientError as error:
            is_usable = False
            raise _documented(error) from None
        except KafkaError as error:
            if error.code is ErrorCode.NETWORK_EXCEPTION:  # a change has lost its connection
                raise ConnectionError(error.message) from None
            raise
        except asyncio.CancelledError:  # the next request would wait behind the abandoned one
            is_usable = False
            raise
        finally:
            if is_usable and not self._is_closed:
                self._idle.append(operations)
            else:
                await operations.client.aclose()


def _documented(error: ClientError) -> Exception:
    if isinstance(error, Silent | NotArrived) or error.cause is Cause.SILENT_WITHOUT_TLS:
        return TimeoutError(str(error))
    if error.cause is Cause.PASSWORD_REFUSED:
        return KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, str(error))
    is_unreached = isinstance(error, Unreachable | Disconnected | LoginRefused)
    return ConnectionError(str(error)) if is_unreached else RuntimeError(str(error))
