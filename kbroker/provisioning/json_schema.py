"""The JSON Schema of definitions files, for completion in editors. Built from the same tables that validate the files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.options import Option
from kbroker.config.topic_state import MARKS
from kbroker.config.topics import RETENTION_CONFIGS, TOPIC_OPTIONS
from kbroker.provisioning.acl_entries import LONG_FIELDS, OPERATIONS
from kbroker.provisioning.definitions import ENTITY_TYPES, FORMAT, LIMITS, PARTITIONS_MAX, REPLICAS_MAX
from kbroker.provisioning.entries import LEVELS
from kbroker.schemas.model import SCHEMA_TYPES
from kbroker.security.acls import Operation, Pattern, Permission, Resource

Schema = dict[str, Any]


def json_schema() -> Schema:
    """Return the JSON Schema. It uses draft 7 for compatibility with editors."""
    file = _object(
        {
            "$schema": _text("The location of this JSON Schema, which editors use to validate JSON files."),
            "format": {"const": FORMAT},
            "prefixes": _one_or_more(_text("The name prefixes that this file manages, for --prune.")),
            "principals": _one_or_more(
                _text(
                    "The principals whose ACLs this file manages, as User:NAME or User:PREFIX*. --prune "
                    "keeps the ACLs of all other principals."
                )
            ),
            "topics": _list("Topics, with their configs.", _topic()),
            "groups": _list("Configs of consumer, share and streams groups.", _group()),
            "users": _list("SCRAM users.", {"anyOf": [_user(), _text("A user that must exist.")]}),
            "acls": _list("ACLs.", {"anyOf": [_short_acl(), _long_acl()]}),
            "quotas": _list("Client quotas.", _quota()),
            "schemas": _list("Subjects of the schema registry, each with its latest schema.", _subject()),
        }
    )
    head = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "A file for kbroker apply"}
    return (
        head
        | file
        | {"patternProperties": {"^x-": {"description": "Ignored. Use it to define YAML anchors."}}}
    )


def _topic() -> Schema:
    fields = {
        "name": _text("The topic's name."),
        "partitions": _count(
            "The partition count, which can only be increased. Default: the brokers' num.partitions.",
            PARTITIONS_MAX,
        ),
        "replication_factor": _count("Default: the brokers' default.replication.factor.", REPLICAS_MAX),
        "configs": _configs(TOPIC_OPTIONS),
        "inherited": _configs({name: TOPIC_OPTIONS[name] for name in RETENTION_CONFIGS})
        | {
            "description": "Retention configs that are set only if the topic would inherit other values.",
            "additionalProperties": False,
        },
    }
    return _object(fields, "name")


def _group() -> Schema:
    return _object({"name": _text("The group's id."), "configs": _configs(GROUP_OPTIONS)}, "name", "configs")


def _user() -> Schema:
    fields = {
        "name": _text("The user's name, without User:."),
        "password_env": _text("The environment variable with the password."),
        "password_file": _text("The file with the password, relative to this file."),
    }
    return _object(fields, "name")


def _short_acl() -> Schema:
    fields = {
        "principal": _text("User:NAME, or User:* for all users."),
        "operations": _one_or_more(_choice(OPERATIONS)),
        "topic": _one_or_more(_text('A topic, or "*" for all.')),
        "group": _one_or_more(_text('A group, or "*" for all.')),
        "transactional_id": _one_or_more(_text('A transactional id, or "*" for all.')),
        "cluster": {"type": "boolean", "description": "The resource is the cluster."},
        "prefixed": {"type": "boolean", "description": "The names are prefixes."},
        "deny": {"type": "boolean", "description": "Deny the operations. Default: allow them."},
        "host": _one_or_more(_text("An IP address or a network. Default: all hosts.")),
    }
    return _object(fields, "principal", "operations")


def _long_acl() -> Schema:
    kinds = {"permission": Permission, "operation": Operation, "resource_type": Resource, "pattern": Pattern}
    fields = {
        name: _choice(kinds[name].__members__) if name in kinds else _text("As in `kbroker acl list`.")
        for name in LONG_FIELDS
    }
    return _object(fields, *LONG_FIELDS)


def _quota() -> Schema:
    name = {"type": ["string", "number", "null"], "description": "A name, or null for the default."}
    limits = {key: {"type": ["number", "string"], "description": words} for key, words in LIMITS.items()}
    entity = _object(dict.fromkeys(ENTITY_TYPES, name))
    return _object({"entity": entity, "limits": _object(limits)}, "entity", "limits")


def _subject() -> Schema:
    reference = {
        "name": _text(
            "The name used for the reference: an Avro full name, a Protobuf import path or a JSON Schema "
            "$ref."
        ),
        "subject": _text("The subject that has the referenced schema."),
        "version": _count(
            "The referenced version. Default: the schema declared in this file, or else the subject's "
            "latest version.",
            PARTITIONS_MAX,
        ),
    }
    fields = {
        "subject": _text("The subject's name, such as TOPIC-value."),
        "file": _text("The file with the schema, relative to this file."),
        "schema": _text("The schema's text, in place of a file."),
        "type": _choice(SCHEMA_TYPES),
        "references": _list("The schemas that this one uses.", _object(reference, "name", "subject")),
        "compatibility": _choice(LEVELS),
    }
    return _object(fields, "subject")


def _configs(options: Mapping[str, Option]) -> Schema:
    """Return the schema of a `configs` mapping. Unknown names are allowed, because the cluster may not be kbroker."""
    kinds = ["string", "number", "boolean", "array"]
    known = {
        name: {"type": kinds, "description": each.doc} for name, each in options.items() if name not in MARKS
    }
    return {"type": ["object", "null"], "properties": known, "additionalProperties": {"type": kinds}}


def _object(fields: Mapping[str, Schema], *required: str) -> Schema:
    return {"type": "object", "properties": fields, "required": list(required), "additionalProperties": False}


def _list(description: str, item: Schema) -> Schema:
    return {"type": "array", "description": description, "items": item}


def _one_or_more(item: Schema) -> Schema:
    described = {"description": item["description"]} if "description" in item else {}
    return {"anyOf": [item, {"type": "array", "items": item}], **described}


def _text(description: str) -> Schema:
    return {"type": ["string", "number"], "description": description}


def _count(description: str, at_most: int) -> Schema:
    return {"type": "integer", "minimum": 1, "maximum": at_most, "description": description}


def _choice(names: Iterable[str]) -> Schema:
    return {"enum": [spelled for name in names for spelled in (name.lower(), name)]}
