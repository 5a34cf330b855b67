"""Strategies for keys and values as people's programs write them. KBROKER_FUZZ_EXAMPLES makes the runs longer."""

import gzip
import json
import os

import msgspec
from hypothesis import HealthCheck, seed, settings
from hypothesis import strategies as st

from tests.support.serialized import JAVA


def seeded(test):
    """Run a property with the seed and the number of examples of `make fuzz`; else with fixed, few ones."""
    if "KBROKER_FUZZ_EXAMPLES" not in os.environ:
        return test
    examples = int(os.environ["KBROKER_FUZZ_EXAMPLES"])
    longer = settings(max_examples=examples, derandomize=False, suppress_health_check=list(HealthCheck))
    return seed(int(os.environ.get("KBROKER_FUZZ_SEED", "1")))(longer(test))


texts = st.text('abXY09 \t\n/\\"<&:,[.-éßΣςİя注😀\u00a0\u202e\x7f', max_size=12)
integers = st.integers(-(2**63), 2**63 - 1) | st.integers(-70_000, 20_000_000)
documents = st.dictionaries(
    texts.map("n{}".format),
    st.recursive(
        st.none() | st.booleans() | integers | st.floats() | texts,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=2),
        max_leaves=4,
    ),
    min_size=1,
    max_size=3,
)
_WRITERS = [
    json.dumps,
    lambda value: json.dumps(value, ensure_ascii=False, separators=(",", ":")),
    lambda value: json.dumps(value, indent="\t").replace("/", "\\/"),  # as PHP
    lambda value: (
        json.dumps(value, ensure_ascii=False).replace("<", "\\u003C").replace("&", "\\u0026")
    ),  # as Go
    lambda value: json.dumps({"schema": None, "payload": value}),
]
_json = st.builds(lambda write, value: write(value), st.sampled_from(_WRITERS), documents)
_unpacked = st.one_of(
    texts.map(str.encode),
    _json.map(str.encode),
    st.builds(str.encode, _json | texts, st.sampled_from(["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])),
    (_json.map(str.encode) | st.binary(max_size=40)).map(lambda content: b"\0\0\0\x12\x67" + content),
    documents.map(msgspec.msgpack.encode),
    st.just(msgspec.msgpack.encode({f"n{number}": 1000 * number for number in range(20)})),
    integers.map(lambda number: number.to_bytes(4 if abs(number) < 2**31 and number % 2 else 8, signed=True)),
    st.sampled_from(sorted(JAVA.values())),
    st.binary(max_size=40),
)
encoded = _unpacked | _unpacked.map(lambda data: gzip.compress(data, mtime=0))


@st.composite
def damaged(draw, originals=encoded):
    """Bytes of `originals` with a stretch replaced."""
    data = draw(originals)
    at = draw(st.integers(0, len(data)))
    return data[:at] + draw(st.binary(max_size=4)) + data[at + draw(st.integers(0, 4)) :]
