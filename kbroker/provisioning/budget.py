"""`Budget`: the bytes that the files of one run may expand to. Pure.

A small file can stand for much: aliases repeat values, lists of an ACL multiply, and many entries can name one large
schema. Each stage spends what it is about to keep, so memory and time are bounded by one figure, whatever a file combines.
"""

from __future__ import annotations

from kbroker.provisioning.definitions import Place, WrongDefinition

# Twice the largest file, or 20,000 schemas of 6 KB.
EXPANDED_BYTES_MAX = 128 << 20


class Budget:
    """Counts the bytes of the files, their aliases, the names of their entries, their schemas and their passwords."""

    def __init__(self, spent_bytes: int = 0) -> None:
        self.spent_bytes = spent_bytes

    def spend(self, size_bytes: int, at: Place | int | str | None = None) -> None:
        """Add bytes. WrongDefinition, with the place `at`, if they exceed the limit."""
        self.spent_bytes += size_bytes
        if self.spent_bytes > EXPANDED_BYTES_MAX:
            raise WrongDefinition(
                f"the files exceed {EXPANDED_BYTES_MAX >> 20} MiB after their aliases, ACLs, schemas and "
                "passwords are expanded. Apply them in several runs",
                at,
            )
