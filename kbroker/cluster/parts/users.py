"""`Users`: SCRAM credentials and ACLs."""

from __future__ import annotations

from kbroker.cluster import commands as c
from kbroker.cluster.entities import Change
from kbroker.cluster.parts.part import Handlers
from kbroker.cluster.snapshot import Snapshot
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import Acl
from kbroker.security.credentials import ScramCredential


class Users:
    """The part of the cluster state for SCRAM credentials and ACLs."""

    def __init__(self) -> None:
        # The credentials by user name and mechanism code. A user without credentials has no entry.
        self.scram_users: dict[str, dict[int, ScramCredential]] = {}
        self.scram_salt_key = b""
        self.acls: dict[Acl, None] = {}  # in the order of their creation
        self.handlers: Handlers = {
            c.AlterScramUsers: self._alter_scram_users,
            c.AlterAcls: self._alter_acls,
        }

    def write_to(self, saved: Snapshot) -> None:
        saved.scram_users, saved.scram_salt_key = sorted(self.scram_users.items()), self.scram_salt_key
        saved.acls = list(self.acls)

    def install(self, saved: Snapshot, change: Change) -> None:
        former_users = self.scram_users
        self.scram_users, self.scram_salt_key = dict(saved.scram_users), saved.scram_salt_key
        change.users_deleted = [user for user in former_users if user not in self.scram_users]
        former_acls, self.acls = self.acls, dict.fromkeys(saved.acls)
        change.acls_added = [acl for acl in self.acls if acl not in former_acls]
        change.acls_removed = [acl for acl in former_acls if acl not in self.acls]

    def _alter_scram_users(self, command: c.AlterScramUsers, change: Change) -> list[KafkaError | None]:
        self.scram_salt_key = self.scram_salt_key or command.salt_key
        return [self._alter_scram_user(wanted, change) for wanted in command.changes]

    def _alter_scram_user(self, wanted: c.ScramChange, change: Change) -> KafkaError | None:
        before = self.scram_users.get(wanted.user, {})
        if any(new is None and code not in before for code, new in wanted.credentials.items()):
            return KafkaError(
                ErrorCode.RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist"
            )
        if after := {code: each for code, each in sorted((before | wanted.credentials).items()) if each}:
            self.scram_users[wanted.user] = after
        elif self.scram_users.pop(wanted.user, None):
            change.users_deleted.append(wanted.user)
        return None

    def _alter_acls(self, command: c.AlterAcls, change: Change) -> None:
        change.acls_removed = [acl for acl in dict.fromkeys(command.removed) if acl in self.acls]
        for acl in change.acls_removed:
            del self.acls[acl]
        change.acls_added = [acl for acl in command.added if acl not in self.acls]
        self.acls |= dict.fromkeys(change.acls_added)
