"""Schema registration, in two steps without I/O: one before and one after the slow parsing and comparing.

`case_of` copies everything that the parsing and comparing need from the registry's `State` into a `Case`. A thread then
computes a `Verdict` for the case, while the state may change. `register` turns the verdict into a record, provided that
the state still produces the same case.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from kbroker.registry import records
from kbroker.registry.changes import Change, check_writable
from kbroker.registry.errors import Code, Refusal, invalid_schema, no_subject
from kbroker.registry.model import (
    IMPORT,
    LATEST,
    NUMBER_MAX,
    Content,
    Document,
    Version,
    canonical,
    document_of,
)
from kbroker.registry.state import State
from kbroker.schemas import Reference, SchemaError, resolve

INCOMPATIBLE = (
    "Schema being registered is incompatible with an earlier schema"  # clients look for these words
)
FLOOR_COMMAND = "kbroker schema id-floor NUMBER_ABOVE_ALL_IDS_IN_USE"
# The number of ids to skip after each restore or recovery. The lost cluster may have assigned these ids, and copied
# records may still contain them.
IDS_SKIPPED = 100_000
# The metadata property in which Confluent records a version's own number. Serializers can select a version by it.
VERSION_PROPERTY = "confluent:version"


class Submission(NamedTuple):
    """A schema as a client sent it. `id` and `number` (the version) are 0 unless the client specified them."""

    content: Content
    id: int = 0
    number: int = 0
    normalize: bool = False


class Source(NamedTuple):
    """A schema, with the texts of its direct and indirect references as (name, text) pairs."""

    content: Content
    references: tuple[tuple[str, str], ...]


class Case(NamedTuple):
    """A submitted schema, with a snapshot of the registry state that is needed to look it up or check it."""

    # The submitted schema, with reference versions resolved and inherited metadata and rules added.
    source: Source
    versions: tuple[tuple[Version, Source], ...]  # the subject's versions, newest first
    config: Document
    mode: str
    holder: Source | None  # the stored schema that already has the id that the client specified


class Verdict(NamedTuple):
    """The result of parsing a submitted schema and comparing it with the stored versions."""

    # The form of the schema to store, followed by equivalent forms that may already have an id.
    contents: tuple[Content, ...]
    equal: Version | None  # a version of the subject with the same schema
    equals_holder: bool
    reasons: tuple[str, ...] = ()  # why the schema is incompatible


def source_of(state: State, content: Content) -> Source:
    """Return a schema together with the texts of its direct and indirect references. Raises SchemaError."""

    def find(reference: Reference) -> tuple[str, tuple[Reference, ...]] | None:
        found = state.find(reference.subject, reference.version)
        return None if found is None else (found.content.text, found.content.references)

    return Source(content, tuple(resolve(content.references, find).items()) if content.references else ())


def stored_source_of(state: State, content: Content) -> Source:
    """Like `source_of`, but return the stored schema without references if they cannot be resolved.

    Another registry may have allowed a referenced version to be deleted.
    """
    try:
        return source_of(state, content)
    except SchemaError:
        return Source(content, ())  # the parser will report the missing reference


def case_of(state: State, subject: str, submission: Submission) -> Case:
    """Return the `Case` for registering a schema or checking its compatibility. Raises SchemaError and Refusal."""
    config, mode = state.config(subject), state.mode(subject)
    versions = state.versions(subject)
    content = _with_fixed_references(state, submission.content)
    if mode != IMPORT:
        latest = _renumbered(versions[-1].content, _next_version(state, subject)) if versions else None
        content = _with_inherited(content, latest, config)
    holders = state.with_id(submission.id) if submission.id else []
    holder = stored_source_of(state, holders[0].content) if holders else None
    return Case(source_of(state, content), _with_sources(state, versions), config, mode, holder)


def case_of_look_up(state: State, subject: str, submission: Submission, *, deleted: bool) -> Case:
    """Return the `Case` for a lookup, which registers nothing. With `deleted`, include soft-deleted versions."""
    versions = state.versions(subject, deleted=deleted)
    if not versions:
        raise no_subject(subject)
    # The list is reversed later, so this order makes a lookup find live versions before deleted ones.
    versions.sort(key=lambda version: not version.is_deleted)
    source = source_of(state, _with_fixed_references(state, submission.content))
    return Case(source, _with_sources(state, versions), state.config(subject), state.mode(subject), None)


def candidates(
    case: Case, submission: Submission, *, with_other_references: bool = False
) -> list[tuple[Version, Source]]:
    """Return the versions that match the submission in everything except the schema text, which is not compared.

    Omitted metadata and rules match any version, because serializers do not send them. `with_other_references` selects
    the versions whose references differ instead.
    """
    given, wanted = submission.content, case.source.content
    return [
        (version, source)
        for version, source in case.versions
        if version.content.schema_type == wanted.schema_type
        and (set(version.content.references) != set(wanted.references)) == with_other_references
        and (not given.metadata or version.content.metadata in (given.metadata, wanted.metadata))
        and (not given.rule_set or version.content.rule_set in (given.rule_set, wanted.rule_set))
        and submission.number in (0, version.number)
    ]


def predecessors(case: Case) -> list[tuple[Version, Source]]:
    """Return the versions that a new schema must be compatible with, according to the compatibility level."""
    versions = list(case.versions)
    if group := case.config.get("compatibilityGroup"):
        own = properties_of(case.source.content).get(group)
        versions = [each for each in versions if own in (None, properties_of(each[0].content).get(group))]
    return versions if str(case.config["compatibilityLevel"]).endswith("_TRANSITIVE") else versions[:1]


def properties_of(content: Content) -> Document:
    """Return the properties in a content's metadata."""
    properties = document_of(content.metadata).get("properties")
    return properties if isinstance(properties, dict) else {}


def register(
    state: State, subject: str, submission: Submission, verdict: Verdict, histories: Sequence[str] = ()
) -> Change[Version]:
    """Return the change that registers a schema. `state` must still produce the `Case` that `verdict` was computed for.

    `histories` has the ids of the cluster's restores and recoveries, oldest first. A new schema id skips `IDS_SKIPPED`
    ids for each of them that has not caused a skip yet.
    """
    if verdict.equal is not None and submission.id in (0, verdict.equal.id):
        return Change([], verdict.equal)
    check_writable(state, subject)
    content = verdict.contents[0]
    following = _next_version(state, subject)
    skips: Sequence[str] = ()
    if state.mode(subject) == IMPORT:
        _check_import(state, subject, submission, verdict)
        schema_id, holders = submission.id, state.with_id(submission.id)
        content = holders[0].content if holders else content
    else:
        _check_new(state, subject, submission, verdict, following)
        known = [(found, form) for form in verdict.contents if (found := state.id_of(form)) is not None]
        skips = () if known else _not_skipped_for(state, histories)
        schema_id, content = known[0] if known else (_next_id(state) + len(skips) * IDS_SKIPPED, content)
    number = submission.number or following
    if max(schema_id, number) > NUMBER_MAX:
        raise Refusal(Code.NOT_PERMITTED, f"A schema id or version cannot exceed {NUMBER_MAX}")
    # Reuse the GUID of an existing version with this id, so that an id has only one GUID.
    guids = (each.guid for each in state.with_id(schema_id) if each.content == content)
    version = Version(subject, number, schema_id, next(guids, None) or content.guid(), content)
    noted = [records.of_document(records.HISTORY, {"history": skips[-1]})] if skips else []
    return Change([records.of_version(version), *noted], version)


def _next_version(state: State, subject: str) -> int:
    """Return the number of a subject's next version."""
    return max((version.number for version in state.versions(subject, deleted=True)), default=0) + 1


def _not_skipped_for(state: State, histories: Sequence[str]) -> Sequence[str]:
    """Return the restores and recoveries for which no schema ids have been skipped yet."""
    last = (state.document(records.HISTORY) or {}).get("history")
    return histories[histories.index(last) + 1 :] if last in histories else histories


def _next_id(state: State) -> int:
    if state.needs_floor:
        raise Refusal(
            Code.NOT_PERMITTED,
            "The registry's topic has lost records, so the registry might assign a schema id that is "
            f"already in use. Ask an operator to run `{FLOOR_COMMAND}`",
        )
    return state.highest_id + 1


def _check_new(state: State, subject: str, submission: Submission, verdict: Verdict, following: int) -> None:
    if submission.id:
        raise Refusal(
            Code.NOT_PERMITTED,
            f"Subject {subject} is not in import mode. Omit the id, or set the mode to IMPORT",
        )
    if submission.number not in (0, following):
        raise invalid_schema(f"the next version of the subject is {following}, not {submission.number}")
    for reference in verdict.contents[0].references:
        if state.version(reference.subject, reference.version, deleted=True).is_deleted:
            raise invalid_schema(f"the reference {reference.name!r} points to a deleted version")
    if verdict.reasons:
        details = "; ".join(verdict.reasons)
        raise Refusal(Code.INCOMPATIBLE, f'{INCOMPATIBLE} for subject "{subject}", details: [{details}]')


def _check_import(state: State, subject: str, submission: Submission, verdict: Verdict) -> None:
    if not submission.id:
        raise Refusal(
            Code.NOT_PERMITTED,
            f"Subject {subject} is not in read-write mode. Specify an id, or set the mode to READWRITE",
        )
    if verdict.equal is not None:
        raise Refusal(
            Code.ID_DOES_NOT_MATCH,
            f"Schema already registered with id {verdict.equal.id} instead of input id {submission.id}",
        )
    if state.with_id(submission.id) and not verdict.equals_holder:
        raise Refusal(
            Code.NOT_PERMITTED,
            f"Overwrite new schema with id {submission.id} is not permitted: the id belongs to another "
            "schema",
        )
    present = state.find(subject, submission.number)
    if present is not None and present.id != submission.id:
        raise Refusal(
            Code.NOT_PERMITTED, f"Version {present.number} of {subject} already has the id {present.id}"
        )


def _with_sources(state: State, versions: list[Version]) -> tuple[tuple[Version, Source], ...]:
    return tuple((version, stored_source_of(state, version.content)) for version in reversed(versions))


def _with_fixed_references(state: State, content: Content) -> Content:
    """Replace LATEST by the version that it means now."""
    fixed = [
        Reference(each.name, each.subject, versions[-1].number)
        if each.version == LATEST and (versions := state.versions(each.subject))
        else each
        for each in content.references
    ]
    return content._replace(references=tuple(fixed))


def _renumbered(content: Content, number: int) -> Content:
    """Set VERSION_PROPERTY to `number` if the content has that property, so that a new version inherits its own number."""
    properties = properties_of(content)
    if VERSION_PROPERTY not in properties:
        return content
    metadata = document_of(content.metadata) | {"properties": properties | {VERSION_PROPERTY: str(number)}}
    return content._replace(metadata=canonical(metadata))


def _with_inherited(content: Content, latest: Content | None, config: Document) -> Content:
    """Add the metadata and rules that a new version inherits from the latest version and the config.

    Without inheritance, a new version could drop an encryption rule.
    """
    if latest is not None:
        if not content.text and (content.metadata or content.rule_set):
            content = latest._replace(metadata=content.metadata, rule_set=content.rule_set)
        content = content._replace(
            metadata=content.metadata or latest.metadata, rule_set=content.rule_set or latest.rule_set
        )
    return content._replace(
        metadata=_layered(config.get("defaultMetadata"), content.metadata, config.get("overrideMetadata")),
        rule_set=_layered(config.get("defaultRuleSet"), content.rule_set, config.get("overrideRuleSet")),
    )


def _layered(default: Any, own: bytes, override: Any) -> bytes:
    if not default and not override:
        return own
    merged: Document = {}
    for layer in (default, document_of(own), override):
        for name, part in layer.items() if isinstance(layer, dict) else ():
            merged[name] = _merged(merged.get(name), part)
    return canonical(merged)


def _merged(lower: Any, upper: Any) -> Any:
    """Merge properties and tags by key, and rules by name."""
    if isinstance(lower, dict) and isinstance(upper, dict):
        return lower | upper
    if isinstance(lower, list) and isinstance(upper, list):
        named = {str(each.get("name") if isinstance(each, dict) else each): each for each in lower + upper}
        return list(named.values())
    return lower if upper is None else upper
