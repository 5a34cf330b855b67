"""Parse and compare the schemas of a `Case`. These functions block, so they run on threads and never read the `State`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from kbroker.registry.model import IMPORT, LENIENT_POLICIES, Content, Document, Version
from kbroker.registry.registration import Case, Source, Submission, Verdict, candidates, properties_of
from kbroker.schemas import AVRO, PROTOBUF, InvalidSchema, Schema, SchemaTooLarge, incompatibilities, parse

# The number of stored schemas whose digests are cached, at about 300 bytes each. An evicted schema is parsed again.
IDENTITIES_KEPT_MAX = 20_000
# The number of stored Protobuf schemas whose base64 descriptor is cached.
FORMS_KEPT_MAX = 1000

_RESERVED = "confluent:reserved"


def parse_new(case: Case) -> Schema:
    """Parse a submitted schema with the checks that its config asks for. Raises SchemaError."""
    content, is_new = case.source.content, case.config.get("validateNewSchemas") is not False
    return parse(content.schema_type, content.text, dict(case.source.references), is_new=is_new)


def misused_reserved_fields(new: Schema, case: Case) -> list[str]:
    """Return the violations of `validateFields`: using a reserved field, or dropping a field's reservation."""
    if not case.config.get("validateFields"):
        return []
    reserved = _reserved(case.source.content)
    freed = _reserved(case.versions[0][0].content) - reserved if case.versions else set()
    return [
        *(
            f"the field {name!r} was reserved in the previous version. Keep it listed in the property "
            f"{_RESERVED}"
            for name in sorted(freed)
        ),
        *(
            f"the field {name!r} is reserved by the property {_RESERVED}"
            for name in sorted(reserved & new.field_names())
        ),
    ]


def _reserved(content: Content) -> set[str]:
    return {name.strip() for name in str(properties_of(content).get(_RESERVED, "")).split(",")} - {""}


def recognize(case: Case, submission: Submission, *, is_look_up: bool = False) -> Verdict:
    """Find a submitted schema among those that are stored, and choose the form to store. Raises SchemaError."""
    given = case.source.content
    # `is_new` enables the stricter checks for new schemas. Apply them here only to Protobuf, because another registry
    # may have stored an Avro schema that fails them. A schema in IMPORT mode was already stored elsewhere, so it skips
    # them too.
    is_new = given.schema_type == PROTOBUF and case.mode != IMPORT
    schema = parse(given.schema_type, given.text, dict(case.source.references), is_new=is_new)
    normalize = submission.normalize or bool(case.config.get("normalize"))
    texts = schema.forms(normalize=normalize)
    try:
        schema.text.encode()
    except UnicodeEncodeError:
        raise InvalidSchema("it contains an unpaired surrogate, which is not a valid character") from None
    if case.mode == IMPORT and not given.is_descriptor:
        # Keep an imported text unchanged, because its GUID depends on it. Only a descriptor is converted to text.
        texts = [given.text]
    equal = next(_equal_versions(case, submission, schema, normalize=normalize, is_look_up=is_look_up), None)
    equals_holder = (
        case.holder is not None
        and case.holder.content._replace(text=given.text) == given
        and schema.identity in _identities(case.holder)
    )
    if equal is None and not is_look_up and (is_new or texts[0] != given.text):
        _check_readable(case.source._replace(content=given._replace(text=texts[0])))
    return Verdict(tuple(given._replace(text=text) for text in texts), equal, equals_holder)


def _check_readable(source: Source) -> None:
    """Raise SchemaError unless the text to be stored can be parsed again, because every later use of its id needs that."""
    try:
        _parse_stored(source)
    except InvalidSchema as error:
        raise InvalidSchema(
            f"the registry cannot read the form in which it would store it: {error}"
        ) from None


def _equal_versions(
    case: Case, submission: Submission, schema: Schema, *, normalize: bool, is_look_up: bool
) -> Iterator[Version]:
    """Yield the stored versions that are equivalent to the submitted schema, best match first.

    An import matches only on the exact identity, so that every schema that differs is added.
    """
    found = candidates(case, submission)
    is_import = case.mode == IMPORT and not is_look_up
    for identity in (
        [schema.identity] if is_import else schema.identities(normalize=normalize, is_look_up=is_look_up)
    ):
        yield from (version for version, source in found if identity in _identities(source))
    if not (is_import or case.source.content.references):
        # Java's generated classes inline the referenced types, so also compare with the inlined form of each version.
        inlined = candidates(case, submission, with_other_references=True)
        yield from (version for version, source in inlined if _inlined_identity(source) == schema.identity)


def compare(new: Schema, version: Version, source: Source, config: Document) -> list[str]:
    """Return why `new` is incompatible with `version` under the config's level and policy. Raises SchemaError."""
    level, is_lenient = (
        str(config["compatibilityLevel"]),
        config.get("compatibilityPolicy") in LENIENT_POLICIES,
    )
    try:
        old = _parse_stored(source)
    except InvalidSchema as error:
        return [
            f"version {version.number} cannot be parsed, so delete it or set the compatibility level to "
            f"NONE: {error}"
        ]
    reasons = []
    if not level.startswith("FORWARD"):
        start = f"the new schema cannot read the data of version {version.number} ({level})"
        reasons += [
            f"{start}: {each}" for each in incompatibilities(reader=new, writer=old, is_lenient=is_lenient)
        ]
    if not level.startswith("BACKWARD"):
        start = f"version {version.number} cannot read the data of the new schema ({level})"
        reasons += [
            f"{start}: {each}" for each in incompatibilities(reader=old, writer=new, is_lenient=is_lenient)
        ]
    return reasons


@lru_cache(FORMS_KEPT_MAX)
def serialized(source: Source) -> str:
    """Return a stored Protobuf schema as a descriptor in base64. Raises SchemaError."""
    return _parse_stored(source).serialized


@lru_cache(IDENTITIES_KEPT_MAX)
def _identities(source: Source) -> tuple[bytes, ...]:
    try:
        schema = _parse_stored(source)
        return schema.identity, *schema.other_identities
    except (InvalidSchema, SchemaTooLarge):
        return ()


@lru_cache(IDENTITIES_KEPT_MAX)
def _inlined_identity(source: Source) -> bytes | None:
    try:
        return _parse_stored(source).inlined_identity if source.content.schema_type == AVRO else None
    except (InvalidSchema, SchemaTooLarge):
        return None


def _parse_stored(source: Source) -> Schema:
    return parse(source.content.schema_type, source.content.text, dict(source.references), is_new=False)
