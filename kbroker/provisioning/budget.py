"""`Budget`: a limit on the total expanded size of the definitions files in one run.

A small file can expand greatly: YAML aliases repeat values, the lists in an ACL entry multiply, and many entries can
refer to one large schema. Each parsing stage charges its data to the same budget, which bounds memory and time however a
file combines these features.
"""

from __future__ import annotations

from kbroker.provisioning.definitions import ValuePath, WrongDefinition

# Twice the maximum file size, which is enough for 20,000 schemas of 6 KB.
EXPANDED_BYTES_MAX = 128 << 20


class Budget:
    """Counts the bytes of the definitions files, including expanded YAML aliases, entry names, schemas and passwords."""

    def __init__(self, spent_bytes: int = 0) -> None:
        self.spent_bytes = spent_bytes

    def spend(self, size_bytes: int, at: ValuePath | int | str | None = None) -> None:
        """Charge `size_bytes` to the budget. Raises WrongDefinition at the location `at` if the limit is exceeded."""
        self.spent_bytes += size_bytes
        if self.spent_bytes > EXPANDED_BYTES_MAX:
            raise WrongDefinition(
                f"the files exceed {EXPANDED_BYTES_MAX >> 20} MiB after their aliases, ACLs, schemas and "
                "passwords are expanded. Apply them in several runs",
                at,
            )
