"""The routes of Confluent's REST API. A handler checks the rights, asks the state or the registry, and returns JSON.

A known id, GUID or reference is served from memory. Before any other response, including a 404, the registry reads the
topic to its end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from kbroker.registry import changes
from kbroker.registry.access import Need, Rights, denial, require, topic_of
from kbroker.registry.audit import Auditor
from kbroker.registry.errors import Code, Refusal, no_subject
from kbroker.registry.model import Content, Document, Version
from kbroker.registry.records import ALL_CONTEXTS, CONFIG, MODE, Key
from kbroker.registry.registration import Submission, properties_of
from kbroker.registry.requests import Request
from kbroker.registry.service import Registry
from kbroker.registry.state import State
from kbroker.schemas import PROTOBUF, SCHEMA_TYPES

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Call:
    """A request, with the rights of its sender."""

    request: Request
    rights: Rights
    registry: Registry
    auditor: Auditor

    async def latest_state(self) -> State:
        """Read the schemas topic to its end, and return the resulting state."""
        return await self.registry.store.catch_up()

    async def subject(self, need: Need) -> str:
        """Return the subject in the path, resolving an alias. Raises Refusal unless the user has the permission `need`."""
        named = self.request.subject()
        subject = self.registry.store.state.target_of(named)
        # The alias's config reveals its target, so the user must also be allowed to read the alias.
        if subject != named:
            await require(self.rights, Need.READ, named)
        await require(self.rights, need, subject)
        return subject

    async def scope(self, need: Need) -> str | None:
        """Return the subject of a config or mode request, or None for the global one.

        Raises Refusal unless the user has the permission `need`.
        """
        subject = self.request.scope()
        await require(self.rights, need, None if subject == ALL_CONTEXTS else subject)
        return subject

    async def submission(self) -> Submission:
        """Return the schema in the body. Raises Refusal unless the user may read all subjects that it references."""
        submission = self.request.submission()
        for reference in submission.content.references:
            await require(self.rights, Need.READ, reference.subject)
        return submission

    async def readable(self, versions: list[Version]) -> list[Version]:
        """Return the versions that the user may read."""
        allowed = await self.rights.allowed(Need.READ, [version.subject for version in versions])
        return [version for version in versions if version.subject in allowed]

    async def formatted(self, content: Content, sent: Submission | None = None) -> Content:
        """Return `content` in the requested `format`, which defaults to the format of the `sent` schema.

        A client that sent a Protobuf descriptor must get a descriptor back. The Python client caches the response, and
        its deserializer reads only descriptors.
        """
        asked = self.request.text("format").lower()
        is_serialized = asked == "serialized" if asked else sent is not None and sent.content.is_descriptor
        return await self.registry.serialized(content) if is_serialized else content

    async def document(self, version: Version, sent: Submission | None = None) -> Document:
        """Return the JSON object for a version in a response."""
        fields = version._replace(content=await self.formatted(version.content, sent)).document()
        return fields | {"deleted": True} if version.is_deleted else fields


# -- Handlers for /schemas


async def _holders(call: Call, *, is_fresh: bool = False) -> list[Version]:
    """Return the versions that have the schema id or GUID in the path, and that the user may read.

    Versions of the subject in the `subject` query parameter come first. With `is_fresh`, always read the topic to its
    end first.
    """
    request = call.request

    async def find(state: State) -> tuple[list[Version], list[Version]]:
        guid = request.path.get("guid")
        versions = state.with_guid(guid.lower()) if guid else state.with_id(request.schema_id())
        return versions, await call.readable(versions)

    versions, readable = await find(call.registry.store.state)
    if is_fresh or not readable:
        versions, readable = await find(await call.latest_state())
    if not versions:
        raise Refusal(
            Code.NO_SCHEMA, f"Schema {request.path.get('guid', '')[:40] or request.schema_id()} not found"
        )
    if not readable:
        raise Refusal(
            Code.NOT_AUTHORIZED,
            "User is denied this operation. It requires permission to read a subject with this schema",
        )
    subject = request.text("subject")
    return sorted(readable, key=lambda version: version.subject != subject)


async def get_schema(call: Call) -> Document:
    """Return the schema with an id or a GUID."""
    fields = await call.document((await _holders(call))[0])
    if call.request.flag("fetchMaxId"):
        fields["maxId"] = call.registry.store.state.highest_id
    return fields


async def get_schema_text(call: Call) -> bytes:
    """Return only the text of the schema with an id."""
    return (await call.formatted((await _holders(call))[0].content)).text.encode()


async def list_ids_of_guid(call: Call) -> list[Document]:
    """Return the ids that have a GUID."""
    return [{"context": ".", "id": number} for number in sorted({each.id for each in await _holders(call)})]


async def list_versions_of_id(call: Call) -> list[Document]:
    """Return the subjects and versions that have an id."""
    return call.request.page(
        [{"subject": each.subject, "version": each.number} for each in await _users(call)]
    )


async def list_subjects_of_id(call: Call) -> list[str]:
    """Return the subjects that have an id."""
    return call.request.page(list(dict.fromkeys(each.subject for each in await _users(call))))


async def _users(call: Call) -> list[Version]:
    versions = await _holders(call, is_fresh=True)
    return sorted(each for each in versions if call.request.flag("deleted") or not each.is_deleted)


async def list_schemas(call: Call) -> list[Document]:
    """Return the versions of all subjects."""
    state, request = await call.latest_state(), call.request
    deleted, prefix = request.flag("deleted"), request.prefix()
    first = -1 if request.flag("latestOnly") else 0
    versions = [
        version
        for subject in state.subjects(deleted=deleted)
        if subject.startswith(prefix)
        for version in state.versions(subject, deleted=deleted)[first:]
    ]
    return [await call.document(version) for version in request.page(await call.readable(versions))]


# -- Handlers for subjects and their versions


async def list_subjects(call: Call) -> list[str]:
    """Return the names of the subjects."""
    state, request = await call.latest_state(), call.request
    subjects = state.subjects(deleted=request.flag("deleted") or request.flag("deletedOnly"))
    hidden, prefix = set(state.subjects() if request.flag("deletedOnly") else ()), request.prefix()
    subjects = [each for each in subjects if each.startswith(prefix) and each not in hidden]
    allowed = await call.rights.allowed(Need.READ, subjects)
    return request.page([each for each in subjects if each in allowed])


async def list_versions(call: Call) -> list[int]:
    """Return the numbers of a subject's versions."""
    subject, only_deleted = await call.subject(Need.READ), call.request.flag("deletedOnly")
    versions = (await call.latest_state()).versions(
        subject, deleted=only_deleted or call.request.flag("deleted")
    )
    if not versions:
        raise no_subject(subject)
    return call.request.page([each.number for each in versions if each.is_deleted or not only_deleted])


async def _version(call: Call) -> Version:
    subject, number, deleted = (
        await call.subject(Need.READ),
        call.request.version(),
        call.request.flag("deleted"),
    )
    # Serve a known version from memory if deleted=true, because a soft deletion would not hide it. Deserializers fetch
    # references this way.
    known = call.registry.store.state.find(subject, number) if deleted else None
    return known or (await call.latest_state()).version(subject, number, deleted=deleted)


async def get_version(call: Call) -> Document:
    """Return a version."""
    return await call.document(await _version(call))


async def get_version_text(call: Call) -> bytes:
    """Return only the text of a version."""
    return (await call.formatted((await _version(call)).content)).text.encode()


async def list_referrers(call: Call) -> list[int]:
    """Return the ids of the schemas that refer to a version."""
    subject, number, state = await call.subject(Need.READ), call.request.version(), await call.latest_state()
    version = state.version(subject, number, deleted=True)
    return call.request.page(sorted({each.id for each in state.referrers({(subject, version.number)})}))


async def get_version_with_metadata(call: Call) -> Document:
    """Return the newest version whose metadata has the given properties."""
    subject, query = await call.subject(Need.READ), call.request.query
    wanted = list(zip(query.get("key", ()), query.get("value", ()), strict=False))
    versions = (await call.latest_state()).versions(subject, deleted=call.request.flag("deleted"))
    for version in reversed(versions):
        properties = properties_of(version.content)
        if all(properties.get(key) == value for key, value in wanted):
            return await call.document(version)
    raise Refusal(Code.NO_SCHEMA, "Schema not found") if versions else no_subject(subject)


async def register(call: Call) -> Document:
    """Register a schema under a subject.

    Protobuf serializers register a file's imports under subjects that belong to no topic. So a user without permission
    on such a subject may still look up a schema in it, and a producer may register its first version.
    """
    is_shared = topic_of(call.registry.store.state.target_of(call.request.subject())) is None
    subject, submission = (
        await call.subject(Need.READ if is_shared else Need.REGISTER),
        await call.submission(),
    )
    # Choosing an id requires permission on the whole registry, because all subjects share the ids.
    if submission.id:
        await require(call.rights, Need.REGISTER, None)
    if await call.rights.allowed(Need.REGISTER, [subject]):
        return await call.document(
            await call.registry.register(subject, submission, call.auditor), submission
        )
    try:
        version = await call.registry.look_up(subject, submission, deleted=False)
    except Refusal as refusal:
        if refusal.code not in (Code.NO_SUBJECT, Code.NO_SCHEMA):
            raise
        if not (refusal.code is Code.NO_SUBJECT and await _may_begin_import(call, subject, submission)):
            raise denial(Need.REGISTER, subject) from None
        # Require version 1, so that a race cannot add a version to a subject that another user has just created.
        version = await call.registry.register(subject, submission._replace(number=1), call.auditor)
    return await call.document(version, submission)


async def _may_begin_import(call: Call, subject: str, submission: Submission) -> bool:
    content = submission.content
    return (
        content.schema_type == PROTOBUF
        and subject.endswith(".proto")
        and not (content.metadata or content.rule_set)  # later versions would inherit the metadata and rules
        and not call.registry.store.state.versions(subject, deleted=True)
        and await call.rights.is_producer()
    )


async def look_up(call: Call) -> Document:
    """Return the version of a subject that has a schema."""
    subject, submission = await call.subject(Need.READ), await call.submission()
    version = await call.registry.look_up(subject, submission, deleted=call.request.flag("deleted"))
    return await call.document(version, submission)


async def check_compatibility(call: Call) -> Document:
    """Check a schema against the version in the path, or against the versions that the compatibility level selects."""
    subject, request = await call.subject(Need.READ), call.request
    number = request.version() if "version" in request.path else None
    reasons = await call.registry.check(subject, await call.submission(), number)
    return {"is_compatible": not reasons} | ({"messages": reasons} if request.flag("verbose") else {})


async def delete_subject(call: Call) -> list[int]:
    """Delete a subject, softly or permanently."""
    subject, permanent = await call.subject(Need.DELETE), call.request.flag("permanent")
    return await _write(
        call,
        subject,
        lambda deleted: {"versions": deleted, "permanent": permanent},
        lambda state: changes.delete_subject(state, subject, permanent=permanent),
    )


async def delete_version(call: Call) -> int:
    """Delete a version, softly or permanently."""
    subject, number, permanent = (
        await call.subject(Need.DELETE),
        call.request.version(),
        call.request.flag("permanent"),
    )
    return await _write(
        call,
        subject,
        lambda deleted: {"versions": [deleted], "permanent": permanent},
        lambda state: changes.delete_version(state, subject, number, permanent=permanent),
    )


# -- Handlers for configs and modes


async def _with_setting(call: Call, kind: str, missing: Code, name: str) -> tuple[State, str | None]:
    subject, state = await call.scope(Need.READ), await call.latest_state()
    if (
        subject is not None
        and state.document(Key(kind, subject)) is None
        and not call.request.flag("defaultToGlobal")
    ):
        raise Refusal(missing, f"Subject '{subject}' does not have subject-level {name} configured")
    return state, subject


async def get_config(call: Call) -> Document:
    """Return a subject's config, or the global one."""
    state, subject = await _with_setting(call, CONFIG, Code.NO_SUBJECT_LEVEL, "compatibility")
    return state.config(subject)


async def set_config(call: Call) -> Document:
    """Change a config. A PUT calls the level `compatibility`, but it is stored and read as `compatibilityLevel`."""
    subject, given = await call.scope(Need.CONFIGURE), call.request.config()
    # An alias redirects other users' registrations and deletions, so require permission on its target too.
    if given.get("alias"):
        await require(call.rights, Need.CONFIGURE, given["alias"])
    fields = {
        "compatibilityLevel" if name == "compatibility" else name: value for name, value in given.items()
    }
    # Hide rules and metadata in the audit log, because they may be long and may contain keys.
    shown = {name: "[hidden]" if isinstance(value, dict) else value for name, value in given.items()}
    await _write(call, subject, lambda _: shown, lambda state: changes.set_config(state, subject, fields))
    return {name: value for name, value in given.items() if value is not None}


async def delete_config(call: Call) -> Document:
    """Remove a config."""
    subject = await call.scope(Need.CONFIGURE)
    return await _write(call, subject, lambda _: {}, lambda state: changes.delete_config(state, subject))


async def get_mode(call: Call) -> Document:
    """Return a subject's mode, or the global one."""
    state, subject = await _with_setting(call, MODE, Code.NO_SUBJECT_MODE, "mode")
    return {"mode": state.mode(subject)}


async def set_mode(call: Call) -> Document:
    """Change a mode."""
    subject, mode, force = await call.scope(Need.CONFIGURE), call.request.mode(), call.request.flag("force")
    await _write(
        call,
        subject,
        lambda _: {"mode": mode},
        lambda state: changes.set_mode(state, subject, mode, force=force),
    )
    return {"mode": mode}


async def delete_mode(call: Call) -> Document:
    """Remove a mode."""
    subject = await call.scope(Need.CONFIGURE)
    return {
        "mode": await _write(call, subject, lambda _: {}, lambda state: changes.delete_mode(state, subject))
    }


# -- Handlers for the id floor, an extension of Confluent's API


async def get_id_floor(call: Call) -> Document:
    """Return the highest used schema id, and whether an operator must set an id floor because records were lost."""
    state = await call.latest_state()
    return {"floor": state.highest_id, "needed": state.needs_floor}


async def set_id_floor(call: Call) -> Document:
    """Make new schema ids start above the floor in the request body."""
    await require(call.rights, Need.REGISTER, None)  # all subjects share the ids
    floor = call.request.floor()
    highest = await _write(
        call, None, lambda id: {"floor": id}, lambda state: changes.set_id_floor(state, floor)
    )
    return {"floor": highest, "needed": False}


async def _write(
    call: Call,
    subject: str | None,
    details_of: Callable[[T], Document],
    decide: Callable[[State], changes.Change[T]],
) -> T:
    await call.latest_state()
    return await call.auditor.write(call.registry.store, subject, details_of, decide)


# A handler returns a value for JSON, or the bytes of the body.
Handler = Callable[[Call], Awaitable[Any]]


def _always(value: Any) -> Handler:
    async def respond(_: Call) -> Any:
        return value

    return respond


_CONFIG: dict[str, Handler] = {"GET": get_config, "PUT": set_config, "DELETE": delete_config}
_MODE: dict[str, Handler] = {"GET": get_mode, "PUT": set_mode, "DELETE": delete_mode}

ROUTES: dict[str, dict[str, Handler]] = {
    "/schemas/ids/{id}": {"GET": get_schema},
    "/schemas/guids/{guid}": {"GET": get_schema},
    "/schemas/guids/{guid}/ids": {"GET": list_ids_of_guid},
    "/schemas/ids/{id}/schema": {"GET": get_schema_text},
    "/schemas/ids/{id}/subjects": {"GET": list_subjects_of_id},
    "/schemas/ids/{id}/versions": {"GET": list_versions_of_id},
    "/schemas": {"GET": list_schemas},
    "/schemas/types": {"GET": _always(SCHEMA_TYPES)},
    "/subjects": {"GET": list_subjects},
    "/subjects/{subject}": {"POST": look_up, "DELETE": delete_subject},
    "/subjects/{subject}/metadata": {"GET": get_version_with_metadata},
    "/subjects/{subject}/versions": {"GET": list_versions, "POST": register},
    "/subjects/{subject}/versions/{version}": {"GET": get_version, "DELETE": delete_version},
    "/subjects/{subject}/versions/{version}/schema": {"GET": get_version_text},
    "/subjects/{subject}/versions/{version}/referencedby": {"GET": list_referrers},
    "/compatibility/subjects/{subject}/versions": {"POST": check_compatibility},
    "/compatibility/subjects/{subject}/versions/{version}": {"POST": check_compatibility},
    "/config": _CONFIG,
    "/config/{subject}": _CONFIG,
    "/mode": _MODE,
    "/mode/{subject}": _MODE,
    "/id-floor": {"GET": get_id_floor, "PUT": set_id_floor},
    "/contexts": {"GET": _always(["."])},
    "/": {"GET": _always({})},
}
