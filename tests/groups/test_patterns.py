"""Patterns: their syntax and matches beside RE2's, their limits, and the work that they cost.

`make fuzz` sets KBROKER_FUZZ_ROUNDS and KBROKER_FUZZ_SEED for a longer comparison.
"""

import os
import random
import string
import tracemalloc

import pytest
import re2

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.consumer import patterns
from kbroker.regex import classes
from tests.support.steps import pauses_of

ROUNDS = int(os.environ.get("KBROKER_FUZZ_ROUNDS", "1500"))
SEED = int(os.environ.get("KBROKER_FUZZ_SEED", "1"))

ALPHABET = string.ascii_letters + string.digits + string.punctuation + " "
ATOMS = r"""
a a a b b A k S 1 - _ . . \. \- \d \D \w \W \s \S \b \B ^ $ \A \z \C [ab] [^a] [a-] []a] [^]a] [+-a] [\d-b] [^\W1]
[[:^lower:]] [^[:punct:]] \pL \p{Lu} \P{Ll} \p{^Lu} \P{^Nd} \p{Greek} \x61 \x{41} \141 \0 \n \Qa.\E \Q\E é ſ \x{212a} [ž-ƀ]
(?i) (?-i) (?sm) (?) () { } ] {,2} {01} [[:upper:]]
""".split()  # noqa: SIM905 - a table
COUNTS = ["*", "*", "+", "?", "*?", "+?", "??", "{0}", "{1}", "{2}", "{2,}", "{0,2}", "{1,3}?", "{0,}"]
LARGE_COUNTS = ["{248}", "{249}", "{250}", "{251,}", "{1000}", "{0,248}", "{2,249}", "{1,250}", "{249,999}"]
OPENINGS = ["(", "(", "(?:", "(?i:", "(?-i:", "(?Ui-s:", "(?P<n>", "(?<é1>"]
SCRAPS = [
    *"()[]{}|*+?\\^$-:,<>=!.aipPxQEzZ0178\n\0é",
    "(?",
    "[:",
    ":]",
    "[^",
    r"\p{",
    r"\x{",
    "{1001}",
    "{2,1}",
]


def matches(pattern, names):
    """Return the names that match; None for a pattern that is refused."""
    try:
        patterns.check(pattern)
    except KafkaError:
        return None
    return run_now(patterns.matching(pattern, names, None))


def assert_as_re2(pattern, names):
    """Compare with RE2, and return our matches."""
    options, found = re2.Options(), matches(pattern, names)
    options.log_errors, options.never_capture = False, True
    options.max_mem = 1 << 28  # Kafka's RE2/J has no memory limit
    try:
        regex = re2.compile(pattern.encode(), options)
    except re2.error as error:
        regex, refusal = None, error.args[0]
    if regex is None:
        assert found is None or only_re2j_takes(refusal), (SEED, pattern, refusal)
    else:
        assert {name for name in names if regex.fullmatch(name.encode())} == found, (SEED, pattern)
    return found


def only_re2j_takes(refusal):
    """Tell whether RE2 refuses nested counts of more than 1,000 in all, or an escaped character beyond ASCII."""
    if refusal.startswith(b"invalid repetition size"):
        counts = [int(each) for each in re2.findall(rb"\d+", refusal)]
        return counts == sorted(counts) and max(counts) <= 1000
    return refusal.startswith(b"invalid escape sequence") and not refusal.partition(b"\\")[2][:1].isascii()


def random_pattern(rng, atoms, counts, depth):
    def item():
        if depth and rng.random() < 0.35:
            text = f"{rng.choice(OPENINGS)}{random_pattern(rng, atoms, COUNTS, depth - 1)})"
        else:
            text = rng.choice(atoms)
        return text + (rng.choice(counts) if rng.random() < 0.5 else "")

    return "|".join("".join(item() for _ in range(rng.randrange(4))) for _ in range(rng.choice([1, 1, 2, 3])))


def random_names(rng):
    return [
        *"abAkKsS1-_. :/{}]+",
        *("".join(rng.choices("aaaabbA1.- :", k=rng.randint(2, 7))) for _ in range(40)),
    ]


# -- beside RE2


@pytest.mark.slow
def test_random_patterns_match_the_names_that_they_match_in_re2():
    rng, telling = random.Random(SEED), 0
    for _ in range(ROUNDS):
        names = random_names(rng)
        found = assert_as_re2(random_pattern(rng, ATOMS, COUNTS, 3), names)
        telling += bool(found) and found != set(names)

    assert telling > ROUNDS / 4


@pytest.mark.slow
def test_a_pattern_beyond_the_default_memory_limit_of_re2_matches_as_in_re2():
    assert {"<" + "A" * 712} == assert_as_re2(r"(<)\P{Ll}{712}|", ["a", "<" + "A" * 712])


@pytest.mark.slow
def test_damaged_patterns_are_valid_when_they_are_valid_in_re2():
    rng, refused = random.Random(SEED), 0
    names = random_names(rng)
    for _ in range(2 * ROUNDS):
        pattern = random_pattern(rng, ATOMS, COUNTS, 1)
        for _ in range(rng.randint(1, 3)):
            at = rng.randint(0, len(pattern))
            pattern = pattern[:at] + rng.choice(SCRAPS) + pattern[at + rng.randrange(2) :]
        refused += assert_as_re2(pattern, names) is None

    assert ROUNDS / 4 < refused < 1.75 * ROUNDS


@pytest.mark.slow
def test_large_counts_match_the_longest_names_as_in_re2():
    rng = random.Random(SEED)
    names = [(unit * 249)[:length] for unit in ("a", "ab", "a.") for length in (1, 247, 248, 249)]
    for _ in range(ROUNDS // 30):
        assert_as_re2(random_pattern(rng, ["a", "b", ".", r"\b", "^", "$", "(.|^)"], LARGE_COUNTS, 1), names)


@pytest.mark.parametrize("flags", ["", "(?i)"])
def test_each_named_class_has_the_characters_that_it_has_in_re2(flags):
    named = [rf"\{letter}{{{name}}}" for name in classes.UNICODE.keys() - {"Unknown"} for letter in "pP"]
    named += [f"[[:{sign}{name}:]]" for name in classes.POSIX for sign in ("", "^")]

    for each in (*named, *(rf"\{letter}" for letter in "dDsSwW")):
        assert assert_as_re2(flags + each, list(ALPHABET)) is not None


def test_ten_thousand_names_match_as_in_re2_across_batches():
    names = [f"team-{number % 7}.orders.v{number}" for number in range(10_000)]

    assert 286 == len(assert_as_re2(r"^team-[35](\.\w+)+7$", names))


# -- syntax and limits


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("orders", {"orders"}),
        ("orders.*", {"orders", "orders.eu"}),
        ("(^orders$)|(^pay.*)", {"orders", "payments"}),  # as librdkafka joins its patterns
        (r"(?i)ORDERS\Q.\E[[:alpha:]]{2}", {"orders.eu"}),
        (r"((\pL?){40}){40}|\é|\p{Unknown}", {"orders", "payments"}),  # RE2/J alone takes each of these
        ("(" * 4000 + "orders" + ")" * 4000, {"orders"}),
    ],
    ids=lambda each: each[:30] if isinstance(each, str) else len(each),
)
def test_a_pattern_matches_whole_names(pattern, expected):
    assert expected == matches(pattern, ["orders", "orders.eu", "my-orders", "payments"])


@pytest.mark.parametrize(
    ("pattern", "why"),
    [
        ("(a", r"missing closing \)"),
        ("a)", r"unexpected \)"),
        ("[a", "missing closing ]"),
        ("[b-a]", "invalid range b-a"),
        ("(?!a).*", "not look-arounds"),
        (r"(a)\1", r"invalid escape sequence \\1"),
        (r"\x{110000}", "invalid escape sequence"),
        (r"\p{Alpha}", "unknown character class 'Alpha'"),
        ("*", "nothing to repeat"),
        ("a++", "nested repetition"),
        ("a{1001}", "at most 1000"),
        ("a" * 8193, "longer than 8192 characters"),
        ("((a{99}){99}){99}", "Use smaller counts"),
        ("(" * 1000 + "a" + "){249}" * 1000, "Use smaller counts"),
    ],
    ids=lambda each: each[:30],
)
def test_a_refusal_names_the_fault_of_the_pattern(pattern, why):
    with pytest.raises(KafkaError, match=why) as refused:
        patterns.check(pattern)

    assert ErrorCode.INVALID_REGULAR_EXPRESSION == refused.value.code


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["a{249}", "(ab|c){249}", "((ab)*c){249}", "(a?b){0,249}", "(a|bc|){249}"])
def test_the_largest_pattern_that_fitted_re2s_limit_of_a_release_is_accepted(unit):
    options, times = re2.Options(), 0
    options.max_mem, options.log_errors, options.never_capture = 1 << 20, False, True
    for step in (256, 128, 64, 32, 16, 8, 4, 2, 1):
        try:
            re2.compile(unit * (times + step), options)
            times += step
        except re2.error:
            pass

    assert 10 < times < 511
    patterns.check(unit * times)


def test_a_stored_pattern_matches_although_it_is_beyond_the_limits(monkeypatch):
    monkeypatch.setattr(patterns, "SIZE_MAX", 3)

    assert None is matches("a{5}", [])
    assert {"aaaaa"} == run_now(patterns.matching("a{5}", ["a", "aaaaa"], None))


# -- work


def pauses(pattern, names):
    return pauses_of(patterns.matching(pattern, names, None))


@pytest.mark.parametrize(
    "pattern", ["(a*)*b", "(a|aa)+b", "((a+a+)+)+b", "(.*a){200}b", ".*a.{200}b", "(" * 30 + "aa" + ")*" * 30]
)
def test_a_pattern_that_defeats_backtracking_or_a_dfa_takes_few_steps(pattern):
    assert pauses(pattern, ["a" * length for length in range(200, 250)]) < 20


def test_matching_pauses_in_proportion_to_the_number_of_names():
    names = [f"orders-{number}" for number in range(10_000)]

    assert 10 <= pauses(r"orders-\d+", names) <= 30


def test_a_single_name_cannot_hold_the_loop():
    assert pauses("((x?){100}.)*", ["a" * 249]) > 40


def test_a_pattern_of_many_loops_keeps_its_memory_small():
    names = [f"a.{number:0240}" for number in range(66)]
    tracemalloc.start()
    try:
        assert frozenset() == matches(r"((^+\b+){100}){8}", names)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 3 << 20
