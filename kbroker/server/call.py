"""`Call` is the context of one request. `Pause` stops reading from a request's connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from kbroker.security.acls import OPERATIONS_OF, Operation, Resource
from kbroker.server.recent_uses import GROUP, MEMBERS_MAX, NAME_CHARS_MAX, RecentUses

if TYPE_CHECKING:
    from kbroker.cluster.changes.entries import Entry
    from kbroker.replication.append_waiters import Appended
    from kbroker.replication.partition import Partition

# A decoded request with many elements and its response are estimated to use this many times the size of the request's frame
# in memory. With 8-byte elements, the measured factor was 50 for DescribeConfigs and 60 for Produce.
DECODED_TIMES = 64


class HeldFrame(Protocol):
    """A request's memory, which counts against the broker's request memory budget until `release`."""

    keeps_frame: bool  # whether views of the frame's buffer stay valid until `release`

    def release(self) -> None: ...


class Pausable(Protocol):
    """The part of a connection that a handler may use."""

    @property
    def open(self) -> bool: ...

    def stamp_with(self, stamp: Callable[[Any], None] | None) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...

    def hold_frame(self, times: int = 1) -> HeldFrame | None: ...


class Pause:
    """Stops reading from the connection of a long request until `end`, so that no later request overtakes it.

    Until then, the frame's size multiplied by `times` counts against the memory budget, to cover the decoded
    objects.
    """

    __slots__ = ("_connection", "_frame")

    def __init__(self, connection: Pausable | None, *, times: int = 1) -> None:
        self._connection = connection
        self._frame: HeldFrame | None = None
        if connection is not None:
            connection.pause()
            if times:
                self._frame = connection.hold_frame(times)

    @property
    def keeps_frame(self) -> bool:
        """Whether views of the frame stay valid until `end`. The buffer of a small frame is reused at once."""
        return self._frame is not None and self._frame.keeps_frame

    def drop_frame(self) -> None:
        """Release the frame's memory, but keep the connection paused."""
        if self._frame is not None:
            self._frame.release()

    def end(self) -> None:
        """Resume reading. Idempotent."""
        self.drop_frame()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.resume()


class Caller(Protocol):
    """The client at the other end of a connection."""

    listener: str
    principal: str
    client_id: str | None
    ip: str
    software: tuple[str, str]
    uses: RecentUses | None
    members: list[tuple[str, str]] | None
    has_used_acks_0: bool
    has_sent_api_versions_v0: bool
    number: int


class RequestTrace(Protocol):
    """The tracing spans of one request."""

    def append_begins(self) -> None: ...

    def appended(self, partition: Partition, appended: Appended) -> None: ...

    def failed(self, code: int) -> None: ...

    def end(self) -> None: ...


class Access(Protocol):
    """The permissions of one connection for one API. `Call` describes the methods."""

    principal: str
    # The names and topic ids for which the API's operation is known to be allowed. The hot path checks these caches first.
    topics: set[str | bytes]
    groups: set[str | bytes]

    def allows(self, resource: Resource, key: str | bytes, report: bool, remember: bool = True) -> bool: ...

    def allows_some(self, resource: Resource, report: bool) -> bool: ...

    def holds(self, operation: Operation, resource: Resource, name: str, report: bool) -> bool: ...

    def operations(self, resource: Resource, name: str) -> int: ...

    def changed(self, kind: str, name: str | None, code: int, details: object, values: object) -> None: ...

    def is_first_change(self, key: object) -> bool: ...


class Call:
    """One request's context: version, client and connection."""

    __slots__ = ("_caller", "_entries", "_pause", "access", "connection", "trace", "version")

    def __init__(
        self, version: int, caller: Caller, connection: Pausable | None = None, access: Access | None = None
    ) -> None:
        self.version = version
        self.access = access  # None without an authorizer, or for a call from inside the process
        self._caller = caller
        # The client's connection, which slow handlers pause. None for a call from inside the process.
        self.connection = connection
        # The request's trace, or None if it is not traced.
        self.trace: RequestTrace | None = None
        self._pause: Pause | None = None
        # The request's changes with their old values, or None unless the audit log wants them.
        self._entries: list[Entry] | None = None

    def pause(self, times: int = DECODED_TIMES) -> Pause:
        """Stop reading from the connection until the handler ends.

        The frame's size multiplied by `times` counts against the request memory budget until then. Repeated calls return
        the same `Pause` and ignore `times`.
        """
        if self._pause is None:
            self._pause = Pause(self.connection, times=times)
        return self._pause

    def resume(self) -> None:
        """Read from the connection again, if it was paused."""
        if self._pause is not None:
            self._pause.end()

    def trace_with(self, trace: RequestTrace) -> None:
        """Let the handler add spans to `trace`."""
        self.trace = trace

    @property
    def software_name(self) -> str:
        """The software name that the client has sent in ApiVersions, or an empty string."""
        return self._caller.software[0]

    def note_software(self, software: tuple[str, str]) -> None:
        """Remember the name and version of the client's software for its connection."""
        self._caller.software = software

    def note_api_versions_v0(self) -> None:
        """Record that the client sent ApiVersions v0. A broker that is shutting down uses this to recognize kafka-go."""
        self._caller.has_sent_api_versions_v0 = True

    def connection_number(self, new: Callable[[], int]) -> int:
        """Return the number that identifies the client's connection. `new` is called only if it has none yet."""
        self._caller.number = self._caller.number or new()
        return self._caller.number

    def note_use(self, kind: int, name: str) -> None:
        """Record an authorized use of a topic or group for DescribeClients. `kind` is a constant from `recent_uses`."""
        if self.connection is None:
            return
        uses = self._caller.uses
        if uses is None:
            self._caller.uses = RecentUses(kind, name)
        else:
            uses.note(kind, name)

    def note_acks_0(self) -> None:
        """Record that the client produces with acks=0, so no response can tell it about a new leader."""
        if self.connection is not None:
            self._caller.has_used_acks_0 = True

    def note_group(self, group_id: str) -> None:
        """Remember that the client takes part in a group, or commits its offsets."""
        if group_id:
            self.note_use(GROUP, group_id)

    def note_member(self, group_id: str, member_id: str) -> None:
        """Remember that a member of a group uses this connection, for DescribeClients and DescribeReaders."""
        self.note_group(group_id)
        if self.connection is not None and member_id:
            # A member id begins with the client id, so only its end is unique.
            member = group_id[:NAME_CHARS_MAX], member_id[-NAME_CHARS_MAX:]
            known = self._caller.members or []
            if member not in known:
                self._caller.members = [member, *known[: MEMBERS_MAX - 1]]

    def allows(self, resource: Resource, name: str | bytes) -> bool:
        """Return whether the client may perform this API's operation on a resource. A denial is counted and audited.

        The operation is declared in `server/apis.py`. For a topic, `name` may be the topic id.
        """
        return self.access is None or self.access.allows(resource, name, True)

    def shows(self, resource: Resource, name: str) -> bool:
        """Return whether a listing may include a resource. Unlike in `allows`, a denial is not counted or audited."""
        # The result is not cached, because a listing of all topics would evict the names that are in use.
        return self.access is None or self.access.allows(resource, name, report=False, remember=False)

    def allows_some(self, resource: Resource, *, report: bool = True) -> bool:
        """Return whether `allows` is true for at least one name. With `report`, a denial is counted and audited."""
        return self.access is None or self.access.allows_some(resource, report)

    def holds(self, operation: Operation, resource: Resource, name: str, *, report: bool = False) -> bool:
        """Return whether the client may perform `operation`. With `report`, a denial is counted and audited."""
        return self.access is None or self.access.holds(operation, resource, name, report)

    def operations(self, resource: Resource, name: str) -> int:
        """Return the client's authorized operations on a resource, as the bit set that responses use (KIP-430)."""
        possible = OPERATIONS_OF[resource]
        return possible if self.access is None else possible & self.access.operations(resource, name)

    def changed(self, kind: str, name: str | None, code: int, details: object, values: object = None) -> None:
        """Write the outcome of an administrative change to the audit log, if there is one."""
        if self.access is not None:
            self.access.changed(kind, name, code, details, values)

    def begin_audit(self) -> list[Entry]:
        """Return the list to which `keep_for_audit` adds from now on."""
        self._entries = []
        return self._entries

    def keep_for_audit(self, entries: list[Entry]) -> None:
        """Keep the old and new values of changes for the audit lines that are written when the request ends."""
        if self._entries is not None:
            self._entries += entries

    def is_first_change(self, key: object) -> bool:
        """Return whether this connection changes the resource `key` through this API for the first time.

        A handler uses this to audit a repeated change only once. Always False without an audit log.
        """
        return self.access is not None and self.access.is_first_change(key)

    @property
    def listener(self) -> str:
        """The name of the listener that received the request. Responses advertise addresses of the same listener."""
        return self._caller.listener

    @property
    def principal(self) -> str:
        """The authenticated principal, or "User:ANONYMOUS" if the client did not authenticate."""
        return self._caller.principal

    @property
    def ip(self) -> str:
        """The client's address."""
        return self._caller.ip

    @property
    def client_host(self) -> str:
        """The client's address as Kafka writes it: "/127.0.0.1"."""
        return f"/{self._caller.ip}"

    @property
    def client_id(self) -> str | None:
        """The client id in the latest request of this connection."""
        return self._caller.client_id


class NoResponse:
    """The type of NO_RESPONSE, which a handler returns for a request without a response (Produce with acks=0)."""


NO_RESPONSE = NoResponse()
