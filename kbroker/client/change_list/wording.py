"""Describes an entry of the change list in words. The caller escapes the result, because it has untrusted names."""

from __future__ import annotations

from kbroker.config.units import with_amount
from kbroker.protocol.messages.changes import Action, ChangedValue, ChangeEntry, Kind, Subject
from kbroker.security.acl_messages import acl_of
from kbroker.text.sizes import counted

_NAMED_KINDS = (Kind.CONFIG, Kind.MARK, Kind.QUOTA, Kind.CREDENTIAL)


def name_of(entry: ChangeEntry) -> str:
    """Return the name of the entry's resource, as a person should see it."""
    if entry.resource_type == Subject.BROKER and not entry.resource_name:
        return "(all)"
    return entry.resource_name + "..." * entry.is_name_cut


def title_of(entry: ChangeEntry) -> str:
    """Return a short description, such as "alter topic orders"."""
    return f"{entry.action} {entry.resource_type} {name_of(entry)}".rstrip()


def details_of(entry: ChangeEntry, shown_max: int | None = None) -> list[str]:
    """Return one phrase for each changed value or ACL, up to `shown_max`, and then what the phrases do not cover."""
    details = [_value_text(each, entry.action) for each in entry.values]
    details += [acl_of(each).in_a_line().removeprefix("ACL ") for each in entry.acls]
    if shown_max is not None and len(details) > shown_max + 1:
        details[shown_max:] = [f"{len(details) - shown_max:,} more"]
    if entry.omitted:
        details.append(f"{counted(entry.omitted, 'value')} not recorded")
    if entry.requests > 1:
        details.append(f"merged from {entry.requests:,} requests")
    return details


def _value_text(value: ChangedValue, action: str) -> str:
    label = value.name if value.kind in _NAMED_KINDS else value.kind
    if value.partition >= 0:
        label += f" of {value.name}-{value.partition}" if value.name else f" of partition {value.partition}"
    old, new = (_amount(value.name, each) for each in (value.old, value.new))
    if action in (Action.CREATE, Action.DELETE) and None in (value.old, value.new):
        return f"{label}: {new if value.old is None else old}"
    return f"{label}: {old} -> {new}"


def _amount(name: str, text: str | None) -> str:
    return "(not set)" if text is None else with_amount(name, text) or '""'
