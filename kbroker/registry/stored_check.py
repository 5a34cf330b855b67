"""Check once after a start that every stored schema can be parsed, and log the subjects that cannot be used.

Loading the topic parses no schema, which keeps the start fast. But another registry may have stored a text that kbroker
cannot read, and the operator should learn that before clients do, while the old registry is still running.

The schemas are parsed one at a time in a child process (`check_process.py`) with a low priority. A thread would compete
with requests for the GIL, and would leave the parsers' libraries and their peak memory in the registry's process.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec

from kbroker.observe.logs import get_logger
from kbroker.registry.registration import Source, stored_source_of
from kbroker.registry.store import Store

# The check waits this long after the start, when clients reconnect and fetch their schemas.
DELAY_SECONDS = 1.0
# At shutdown, the child gets this long to finish its schema and remove its temporary files. It is then killed.
EXIT_SECONDS_MAX = 1.0
# Each of these limits shortens the log. The last line still counts all subjects that cannot be used.
SUBJECTS_LOGGED_MAX, VERSIONS_LOGGED_MAX = 1000, 20
# The child gets this process's import path, because kbroker may be embedded in a program that has extended it.
_CHILD = "import sys; sys.path[:] = sys.argv[1:]; from kbroker.registry.check_process import serve; serve()"

logger = get_logger("registry")


async def check_stored_schemas(store: Store) -> None:
    """Check the live versions of the subjects that `store` has loaded. An empty registry starts no process."""
    if not store.state.counts()[0]:
        return
    await asyncio.sleep(DELAY_SECONDS)
    try:
        async with _child_process() as child:
            await _check_all(store, child)
    except OSError as error:
        logger.warning("stored schemas not checked", topic=store.topic.name, reason=error)


async def _check_all(store: Store, child: asyncio.subprocess.Process) -> None:
    reasons: dict[tuple[int, str], str] = {}  # by id and GUID, because many subjects may share a schema
    unusable = 0
    for subject in store.state.subjects():
        faults = {}
        for version in store.state.versions(subject):
            key = version.id, version.guid
            if key not in reasons:
                reasons[key] = await _why_unusable(child, stored_source_of(store.state, version.content))
            # A version that was deleted during the check may have lost its references.
            if reasons[key] and store.state.find(subject, version.number) == version:
                faults[version.number] = reasons[key]
        unusable += bool(faults)
        if faults and unusable <= SUBJECTS_LOGGED_MAX:
            logger.warning(
                "subject cannot be used",
                subject=subject,
                versions=",".join(map(str, list(faults)[:VERSIONS_LOGGED_MAX])),
                reason=next(iter(faults.values())),
            )
        await asyncio.sleep(0)  # a subject whose schemas were all checked before has not yielded to requests
    logger.info(
        "stored schemas checked", topic=store.topic.name, schemas=len(reasons), unusable_subjects=unusable
    )


async def _why_unusable(child: asyncio.subprocess.Process, source: Source) -> str:
    """Return why a schema cannot be parsed, or an empty string. Raises OSError if the child has exited."""
    assert child.stdin is not None
    assert child.stdout is not None
    began_at = time.monotonic()
    content = source.content
    child.stdin.write(
        msgspec.json.encode([content.schema_type, content.text, dict(source.references)]) + b"\n"
    )
    reply = await child.stdout.readline()
    if not reply:
        raise OSError(f"the process that parses them exited with status {await child.wait()}")
    # Use at most half a core. A low priority does not help in a container, where the child shares the CPU quota.
    await asyncio.sleep(time.monotonic() - began_at)
    return msgspec.json.decode(reply, type=str)


@asynccontextmanager
async def _child_process() -> AsyncIterator[asyncio.subprocess.Process]:
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-c", _CHILD, *sys.path),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,  # keeps Ctrl-C in the terminal from reaching the child
    )
    try:
        yield child
    finally:
        assert child.stdin is not None
        child.stdin.close()
        try:
            await asyncio.wait_for(child.wait(), EXIT_SECONDS_MAX)
        except TimeoutError:
            with suppress(ProcessLookupError):
                child.kill()
            await child.wait()
