"""Patterns of transactional ids: which engine gets an id, and what is refused."""

import pytest
import re2

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.server.handlers.id_patterns import matching_ids

USUAL = ["orders-1-22", "orders", "3f2b8c1e-9d4a-4e7b-8a6f-0c5d2e1b7a94", "app:billing/eu west#7", "a" * 249]
UNUSUAL = ["orders-é", "orders\n1", "orders\t1", "a" * 250]


def matched(pattern, names):
    return sorted(run_now(matching_ids(pattern, names)))


def matched_by_re2(pattern, names):
    return sorted(name for name in names if re2.fullmatch(pattern, name))


@pytest.mark.parametrize(
    "pattern",
    [
        r"orders(-\d+)+",
        "[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}",
        r"(\w+[[:punct:]\s])+\x{037}",
        "(a+)+b|orders",
        ".*" * 20 + "s",
    ],
)
def test_ids_of_printable_ascii_match_as_in_re2_however_much_the_pattern_would_backtrack(pattern):
    assert [] != matched_by_re2(pattern, USUAL) == matched(pattern, USUAL)


@pytest.mark.parametrize("pattern", ["orders.*", ".*é", r"orders\s1", "a{251}|orders", "a{250}"])
def test_other_ids_match_a_simple_pattern_as_in_re2(pattern):
    assert [] != matched_by_re2(pattern, USUAL + UNUSUAL) == matched(pattern, USUAL + UNUSUAL)


@pytest.mark.parametrize("pattern", [r"orders\Z", r"\w{,6}", r"\w{06}", r"\u006frders", "[b-z]++"])
def test_pythons_own_syntax_keeps_its_meaning(pattern):
    assert ["orders"] == matched(pattern, USUAL)


@pytest.mark.parametrize(
    ("pattern", "names", "cause"),
    [
        ("(", [], "missing closing"),
        ("((a{99}){99}){99}", [], "too large"),
        ("(a+)+b", ["é"], "without repeated groups.*the id 'é' is not printable ASCII"),
        ("[[:alpha:]]", ["é"], "not printable ASCII"),
        ("(?i)" + "[ -\uffff]" * 199, ["é"], "non-ASCII ranges"),
        (".*" * 20 + "x", ["a" * 250], "fewer of"),
        ("a?" * 40, ["é"], "fewer of"),
        (".*" * 6 + "a" * 900, ["billing-é"], "fewer of"),
    ],
    ids=lambda each: str(each)[:20],
)
def test_a_refusal_names_its_cause(pattern, names, cause):
    with pytest.raises(KafkaError, match=cause) as refused:
        matched(pattern, names)

    assert ErrorCode.INVALID_REGULAR_EXPRESSION == refused.value.code
