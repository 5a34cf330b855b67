"""Arrays of structs that a response can use in place of a list, so that it need not visit each struct.

Monitoring tools ask about every partition of a cluster, and the answers are mostly unchanged or all alike. Both classes
read like a list of structs that have an `error_code`. The encoder recognizes them in fields that are declared for them,
and the search for error codes reads only `with_errors`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from kbroker.protocol.wire import Struct


class FrozenArray(list[Any]):
    """A list for a `shared` field that keeps its encoded elements for later messages.

    Neither the list nor its structs may change. Its owner replaces it instead, which also frees the encodings.
    """

    __slots__ = ("encodings", "with_errors")

    def __init__(self, structs: Iterable[Struct]) -> None:
        super().__init__(structs)
        self.encodings: dict[str, bytes] = {}  # at most one for each layout that the struct has
        self.with_errors = tuple(each for each in self if each.error_code)


class UniformArray:
    """The value of a `uniform` field whose structs differ only in their first field, an INT32 index.

    `model` holds one struct with the values of the other fields. No struct is built unless the array is iterated.
    """

    __slots__ = ("indexes", "model", "with_errors")

    def __init__(self, model: FrozenArray, indexes: list[int]) -> None:
        self.model = model
        self.indexes = indexes
        self.with_errors = model.with_errors

    def __len__(self) -> int:
        return len(self.indexes)

    def __iter__(self) -> Iterator[Any]:
        [model] = self.model
        first, *others = (field.name for field in model.FIELDS)
        values = {name: getattr(model, name) for name in others}
        return (type(model)(**values, **{first: index}) for index in self.indexes)
