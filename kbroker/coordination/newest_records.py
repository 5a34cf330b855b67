"""`NewestRecords`: compacts a state machine's log in memory while it is read, so that only its state is decoded. Pure.

Knows records as bytes. A key begins with its type, an int16, and `KeyRules` name the types that are special. A machine
that is right on a compacted log is right on what is left here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

NO_PRODUCER: Final = -1
TYPE_BYTES: Final = 2


class KeyRules(NamedTuple):
    """The exceptions to compaction's rule: a value replaces that of its key, and a tombstone removes it."""

    # A type whose keys name the same things as those of another type, and that other type.
    alias: tuple[int, int] | None = None
    # Types whose tombstones say more than that their key is gone. The machine gets them.
    tombstones_kept: frozenset[int] = frozenset()
    # Types whose values a transaction may hold.
    transactional: frozenset[int] = frozenset()
    # With it, values of the alias type are updates: they change the value of their key, and do not replace it.
    # Tells of an update and an earlier one whether the earlier one makes no difference any more. Never raises.
    covers: Callable[[bytes, bytes], bool] | None = None


class _Pending:
    """A value whose transaction has no marker yet."""

    __slots__ = ("overwritten", "value")

    def __init__(self, value: bytes) -> None:
        self.value = value
        self.overwritten = False  # a later record of its key counts already


class NewestRecords:
    """Takes the records and markers of a log in their order, and keeps those that still count."""

    def __init__(self, rules: KeyRules) -> None:
        self.taken = 0
        self.misplaced = 0  # records in transactions that may not be there
        self._rules = rules
        self._alias, alias_of = rules.alias or (-1, 0)
        self._alias_of = alias_of.to_bytes(TYPE_BYTES, "big")
        self._covers = rules.covers
        self._values: dict[bytes, bytes | None] = {}  # in the order in which they began to count
        self._updates: dict[bytes, list[bytes]] = {}  # behind the value of their key
        self._pending: dict[bytes, dict[int, _Pending]] = {}  # by key and producer, in the order of the log
        self._keys_of: dict[int, dict[bytes, None]] = {}  # by producer: where it may have pending values

    def take(self, key: bytes, value: bytes | None, producer_id: int) -> None:
        """Take a record. `producer_id`: of the transaction that it is part of, or NO_PRODUCER."""
        self.taken += 1
        key_type = key[0] * 256 + key[1] if len(key) >= TYPE_BYTES else 0xFFFF
        if key_type == self._alias:
            key = self._alias_of + key[TYPE_BYTES:]
        if producer_id != NO_PRODUCER:
            if value is not None and key_type in self._rules.transactional:
                self._hold(key, value, producer_id)
            else:
                self.misplaced += 1
        elif value is None:
            self._remove(key, key_type)
        elif key_type == self._alias and self._covers is not None:
            self._add_update(key, value, self._covers)
        else:
            self._replace(key, value)
            if self._pending and key in self._pending:
                for pending in self._pending[key].values():
                    pending.overwritten = True

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """Take a marker. Of two values of a key the later record wins, whichever marker comes first."""
        keys = self._keys_of.pop(producer_id, None)
        if keys is None:
            return
        for key in keys:
            by_producer = self._pending[key]
            ended = by_producer[producer_id]
            if commit and not ended.overwritten:
                self._replace(key, ended.value)
                for earlier in by_producer.values():
                    if earlier is ended:
                        break
                    earlier.overwritten = True
            if len(by_producer) == 1:
                del self._pending[key]
            else:
                del by_producer[producer_id]

    def drain(self) -> Iterator[tuple[bytes, bytes | None, int]]:
        """Yield key, value and producer of records that lead to the same state as all that were taken.

        Records of open transactions have a producer. Values are freed as they are yielded.
        """
        yield from self._open_records(overwritten=True)
        keys, values = list(self._values), list(self._values.values())
        self._values = {}
        keys.reverse()
        values.reverse()
        while keys:
            key = keys.pop()
            yield key, values.pop(), NO_PRODUCER
            for update in self._updates.pop(key, ()):
                yield self._alias.to_bytes(TYPE_BYTES, "big") + key[TYPE_BYTES:], update, NO_PRODUCER
        yield from self._open_records(overwritten=False)

    def _open_records(self, *, overwritten: bool) -> Iterator[tuple[bytes, bytes | None, int]]:
        for key, by_producer in self._pending.items():
            for producer_id, pending in by_producer.items():
                if pending.overwritten == overwritten:
                    yield key, pending.value, producer_id

    def _replace(self, key: bytes, value: bytes) -> None:
        values = self._values
        if key in values:
            del values[key]
        values[key] = value
        if self._updates and key in self._updates:
            del self._updates[key]

    def _remove(self, key: bytes, key_type: int) -> None:
        self._values.pop(key, None)
        self._updates.pop(key, None)
        for producer_id in self._pending.pop(key, ()):
            del self._keys_of[producer_id][key]
        if key_type in self._rules.tombstones_kept:
            self._values[key] = None

    def _add_update(self, key: bytes, value: bytes, covers: Callable[[bytes, bytes], bool]) -> None:
        """Keep an update, and drop the oldest ones that it covers. Looks at few, so that a long list costs no more."""
        updates = self._updates.get(key)
        if updates is None:
            if key in self._values:  # else its value was pruned, and a later one follows
                self._updates[key] = [value]
            return
        covered = 0
        while covered < len(updates) and covers(value, updates[covered]):
            covered += 1
        if covered:
            updates = self._updates[key] = updates[covered:]
        updates.append(value)

    def _hold(self, key: bytes, value: bytes, producer_id: int) -> None:
        by_producer = self._pending.get(key)
        if by_producer is None:
            by_producer = self._pending[key] = {}
        elif producer_id in by_producer:
            del by_producer[producer_id]
        by_producer[producer_id] = _Pending(value)
        keys = self._keys_of.get(producer_id)
        if keys is None:
            keys = self._keys_of[producer_id] = {}
        keys[key] = None
