"""Removes the ALLOW entries that provisioning has granted, once the values no longer list them.

A note on the release's ConfigMap has the granted entries. An entry is noted before it is created, and forgotten after it is
removed, so a job can be interrupted at any point. An entry that already exists when the values first list it is a manual
one, and is never noted. A new release has no note, and adopts all listed entries: its volumes or backup may have them.

client.py does this as part of provisioning. As a job of its own, this module runs after a rollback, which provisions
nothing else, and after an upgrade whose values list nothing to provision.
"""

import base64
import json
import sys
import zlib
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, NamedTuple

import notes
from applying import apply, file_of
from commands import kbroker, wait_for_brokers, wanted
from kube import Failure, find, own

RESOURCES = {"topic": "TOPIC", "group": "GROUP", "transactionalId": "TRANSACTIONAL_ID", "cluster": "CLUSTER"}


class Entry(NamedTuple):
    """An ACL, spelled so that equal ACLs of the values and of the cluster are equal."""

    principal: str
    operation: str
    kind: str
    name: str  # empty for the cluster
    is_prefixed: bool
    host: str
    allows: bool

    def covers(self, other: "Entry") -> bool:
        """Return whether this entry applies to every resource of the `other` entry."""
        if self.is_prefixed:
            return self.kind == other.kind and other.name.startswith(self.name)
        return self.kind == other.kind and (self.name == "*" or (self.name, False) == other[3:5])


def main() -> None:
    if _granted() != _allowed_by(wanted()["acls"]):
        wait_for_brokers(joining=False)
        note_new()
        apply(file_of([], wanted()["acls"], []), leaving=leaving())
        revoke_unlisted()


def begin_note(release: dict[str, Any]) -> None:
    """Before the first upgrade, note the entries that the running revision lists. Charts before 0.26 kept no note."""
    if notes.GRANTED not in notes.read(release):
        files = (find(own(f"configmaps/{release['name']}-client")) or {}).get("data", {})
        _note(release, _allowed_by(json.loads(files.get("wanted.json", "{}")).get("acls") or []))


def note_new() -> None:
    """Note the listed entries that are about to be created."""
    listed, granted = _allowed_by(wanted()["acls"]), _granted()
    _note(wanted(), listed if granted is None else granted | (listed - _present()))


def leaving() -> list[dict[str, Any]]:
    """Return the cluster's entries that `revoke_unlisted` is about to handle, as in a file of `kbroker apply`."""
    unlisted = (_granted() or set()) - _allowed_by(wanted()["acls"])
    return [
        {"principal": each.principal, "operations": [each.operation], "host": each.host}
        | {each.kind.lower(): each.name or True}
        | ({"prefixed": True} if each.is_prefixed else {})
        for each in sorted(unlisted and unlisted & _present())
    ]


def revoke_unlisted() -> None:
    granted = _granted() or set()
    if not (unlisted := granted - _allowed_by(wanted()["acls"])):
        return
    present = _present()
    staying = present - unlisted
    for each in sorted(unlisted & present):
        words = _words_of(each)
        if wanted()["allowsEveryone"] and not any(other.covers(each) for other in staying):
            print(
                f"warning: the ACL {' '.join(words)} is kept, because auth.allowEveryoneIfNoAclFound opens a "
                "resource without ACLs to everyone. List another ACL for that resource"
            )
            unlisted.remove(each)
        else:
            kbroker("acl", "remove", *words, "--if-exists", "--yes")
            print(f"removed the ACL {' '.join(words)}", flush=True)
    _note(wanted(), granted - unlisted)


def _words_of(entry: Entry) -> list[str]:
    option = "--" + entry.kind.lower().replace("_", "-")
    resource = f"{option}={entry.name}" if entry.name else option
    return [
        entry.principal,
        entry.operation,
        resource,
        f"--host={entry.host}",
        *["--prefixed"] * entry.is_prefixed,
    ]


def _entry(
    principal: str, operation: str, kind: str, name: str, is_prefixed: bool, host: str, allows: bool
) -> Entry:
    with suppress(ValueError):  # an IPv6 address has several spellings
        host = str(ip_network(host) if "/" in host else ip_network(host).network_address)
    if kind == "CLUSTER":
        name, is_prefixed = "", False
    return Entry(principal, operation.replace("_", "").lower(), kind, name, is_prefixed, host, allows)


def _allowed_by(acls: list[Any]) -> set[Entry]:
    return {
        _entry(
            each["principal"],
            operation,
            kind,
            each[key],
            bool(each.get("prefixed")),
            each.get("host", "*"),
            True,
        )
        for each in acls
        for key, kind in RESOURCES.items()
        for operation in each["operations"]
        if key in each and not each.get("deny")
    }


def _present() -> set[Entry]:
    return {
        _entry(
            *(each[key] for key in ("principal", "operation", "resource_type", "resource")),
            each["pattern"] == "PREFIXED",
            each["host"],
            each["permission"] == "ALLOW",
        )
        for each in json.loads(kbroker("acl", "list", "--output=json"))
    }


def _granted() -> set[Entry] | None:
    if (text := notes.read(wanted()).get(notes.GRANTED)) is None:
        return None
    return {Entry(*each) for each in json.loads(zlib.decompress(base64.b64decode(text)))}


def _note(release: dict[str, Any], entries: set[Entry]) -> None:
    # An object's annotations are limited to 256 KiB, which is about 3,000 entries without compression.
    text = base64.b64encode(zlib.compress(json.dumps(sorted(entries)).encode())).decode()
    notes.write(release, notes.GRANTED, text)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
