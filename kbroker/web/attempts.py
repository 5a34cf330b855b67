"""`Attempts`: the limit on guessing passwords. Knows no HTTP, no broker and no clock."""

from __future__ import annotations

from typing import NamedTuple

# Logins of one source that may fail or be under way within a minute. Further ones are refused without asking a broker.
ATTEMPTS_MAX, ATTEMPTS_OF_A_USER_MAX, ATTEMPT_SECONDS = 100, 5, 60
# Beyond this number the source with the oldest last attempt is forgotten.
SOURCES_MAX = 1000


class _Attempt(NamedTuple):
    time: float
    user: int  # a hash, since a name may be long
    digest: bytes | None


class Attempts:
    """Recent attempts to log in that have not succeeded. A source is a client's address, or "" for all clients."""

    def __init__(self) -> None:
        self._by_source: dict[str, list[_Attempt]] = {}

    def admit(self, user: str, now: float, *, source: str = "", digest: bytes | None = None) -> bool:
        """Count an attempt, unless there were too many. The `digest` of a password makes its repetitions count once."""
        recent = [each for each in self._by_source.pop(source, ()) if each.time >= now - ATTEMPT_SECONDS]
        self._by_source[source] = recent
        if len(self._by_source) > SOURCES_MAX:
            del self._by_source[next(iter(self._by_source))]
        own = [each.digest for each in recent if each.user == hash(user)]
        if digest is not None and digest in own:
            return True
        if len(own) >= ATTEMPTS_OF_A_USER_MAX or len(recent) >= ATTEMPTS_MAX:
            return False
        recent.append(_Attempt(now, hash(user), digest))
        return True

    def forgive(self, user: str, *, source: str = "") -> None:
        """Forget the attempts of a user who has logged in."""
        recent = self._by_source.get(source, [])
        recent[:] = [each for each in recent if each.user != hash(user)]
