"""Random Avro schemas, and random changes of them."""

import copy
import itertools

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
SYMBOLS = ["A", "B", "C", "D"]
FIELDS = ["a", "b", "c", "d", "e"]
DEFAULTS = [None, True, 1, 2**40, 1.5, "A", "é", [], [1], {}, {"a": 1}]
FITTING = {
    "null": None,
    "boolean": False,
    "int": 1,
    "long": 2**40,
    "float": 0.5,
    "double": 1,
    "bytes": "",
    "string": "é",
}


class Generator:
    def __init__(self, rng):
        self._rng = rng
        self._numbers = itertools.count()
        self._names = []

    def pair(self):
        """Return a schema and a changed copy. A few of them are invalid."""
        self._numbers, self._names = itertools.count(), []
        first = self._record(2) if self._rng.random() < 0.85 else self._type(2)
        holder = {"type": copy.deepcopy(first)}
        for _ in range(self._rng.choice([1, 1, 2, 3])):
            self._change(*self._rng.choice(list(_places(holder, "type"))))
        return first, holder["type"]

    def _type(self, depth, in_union=False):
        rng = self._rng
        kinds = (
            ["plain"] * 4
            + ["enum", "fixed", "name"]
            + ["record", "array", "map", "union", "union"] * (depth > 0)
        )
        kind = rng.choice([each for each in kinds if each != "union" or not in_union])
        if kind == "record":
            return self._record(depth - 1)
        if kind == "enum":
            return {**self._named("enum"), "symbols": rng.sample(SYMBOLS, 3)}
        if kind == "fixed":
            return {**self._named("fixed"), "size": rng.randint(1, 2)}
        if kind == "union":
            return [*rng.sample(PRIMITIVES, rng.randint(1, 2)), self._type(depth, in_union=True)]
        if kind in ("array", "map"):
            return {"type": kind, "items" if kind == "array" else "values": self._type(depth - 1)}
        if kind == "name" and self._names:
            return rng.choice(self._names)
        plain = rng.choice(PRIMITIVES)
        return rng.choice(
            [plain, plain, plain, {"type": plain}, {"z": [1.5, "é"], "type": plain, "k": {"b": 1, "a": None}}]
        )

    def _named(self, kind):
        name = f"{self._rng.choice(['shop', 'shop', 'bank.v1'])}.T{next(self._numbers)}"
        self._names.append(name)
        return {"name": name, "type": kind, **({"doc": "A line\n"} if self._rng.random() < 0.2 else {})}

    def _record(self, depth):
        record = self._named("record")
        return {
            **record,
            "fields": [
                self._field(name, depth) for name in self._rng.sample(FIELDS, self._rng.randint(1, 3))
            ],
        }

    def _field(self, name, depth):
        field = {"name": name, "type": self._type(depth)}
        first = field["type"][0] if isinstance(field["type"], list) else field["type"]
        if isinstance(first, str) and first in FITTING and self._rng.random() < 0.4:
            field["default"] = FITTING[first]
        if self._rng.random() < 0.1:
            field |= {"owner": "sales", "order": "descending"}
        return field

    def _change(self, holder, key):
        rng, old = self._rng, holder[key]
        kind = "union" if isinstance(old, list) else old["type"] if isinstance(old, dict) else "plain"
        if rng.random() < 0.15 or kind not in ("union", "record", "enum", "fixed"):
            holder[key] = rng.choice(
                [rng.choice(PRIMITIVES), rng.choice(PRIMITIVES[2:6]), ["null", old], self._type(1)]
            )
        elif kind == "union":
            holder[key] = rng.choice([old[1:], old[::-1], [*old, self._type(0)], old[-1] if old else "int"])
        elif rng.random() < 0.3:
            namespace, _, name = old["name"].rpartition(".")
            old["aliases"] = rng.choice([[], [name], [old["name"]], ["other.X", old["name"]]])
            old["name"] = rng.choice([f"{namespace}.New{name}", f"moved.{name}", f"moved.New{name}"])
        elif kind == "enum":
            old["symbols"] = rng.sample(SYMBOLS, rng.randint(2, 4))
            old |= rng.choice([{}, {"default": old["symbols"][0]}])
        elif kind == "fixed":
            old["size"] = rng.randint(1, 2)
        else:
            self._change_fields(old["fields"])

    def _change_fields(self, fields):
        rng = self._rng
        action = rng.choice(["add", "add", "remove", "rename", "default", "shuffle"]) if fields else "add"
        if action == "add":
            fields.append(self._field(f"new{len(fields)}", 1))
        elif action == "remove":
            fields.remove(rng.choice(fields))
        elif action == "rename":
            field = rng.choice(fields)
            field |= {
                "name": f"{field['name']}2",
                "aliases": rng.choice([[field["name"]], [field["name"]], ["a", "b"]]),
            }
        elif action == "default":
            rng.choice(fields)["default"] = rng.choice(DEFAULTS)
        else:
            rng.shuffle(fields)


def _places(holder, key):
    """Yield where each type stands: its container, and its key in that."""
    yield holder, key
    value = holder[key]
    if isinstance(value, list):
        for index in range(len(value)):
            yield from _places(value, index)
    elif isinstance(value, dict):
        for inner in value.keys() & {"items", "values"}:
            yield from _places(value, inner)
        for field in value.get("fields", ()):
            yield from _places(field, "type")
