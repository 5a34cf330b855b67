"""The patterns of JSON Schema follow ECMA 262 when a record is encoded."""

import json

import pytest

from kbroker.schemas import parse
from kbroker.schemas.data import BadData, codec_of, ecma
from kbroker.schemas.data import codec as codec_module

DRAFT = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
LETTERS = {r"^\p{L}+$": {"type": "integer"}}


def codec(schema, **references):
    texts = {f"{name}.json": json.dumps(each) for name, each in references.items()}
    return codec_of(parse("JSON", json.dumps(schema), texts))


def accepts(codec, value):
    try:
        codec.encode(json.dumps(value))
    except BadData as error:
        if "cannot be validated" in str(error) or "the pattern" in str(error) or "ECMA" in str(error):
            raise
        return False
    return True


@pytest.mark.parametrize(
    ("pattern", "valid", "invalid"),
    [
        (r"^[\p{L} ]+$", "Zoë K", "p{L}"),
        (r"^(?<year>\d{4})-\k<year>$", "2026-2026", "2026-2027"),
        (r"^\d+$", "12", "\u0661\u0662"),
        (r"^\w+$", "Zoe", "Zoë"),
        (r"^a$", "a", "a\n"),
        (r"^.$", "😀", "ab"),
        (r"^.$", "\ud83d", ""),
        (r"^[\p{L}\_\'\-]+\@$", "ë_'-@", "ë\\@"),
        (r"^[\w-.]+\\d-$", "a-.\\d-", "/\\d-"),
        (r"(?i)\Aab\Z", "AB", "AabZ"),
        (r"^\p{Alnum}+$", "aZ09", "aë"),
        (r"^\p{Digit}{2}-\p{XDigit}\p{Blank}\p{Cntrl}$", "12-f\t\x7f", "12-g\t\x7f"),
        (r"^\p{Punct}\p{Graph}\p{Print}\p{Space}$", "]\\ \v", "]\\ \xa0"),
        (r"^[\p{Digit}-_\p{L}]+[x]\p{Digit}$", "1-_ëx2", "1:x2"),
        (r"^\P{Digit}[\P{Alnum}x]+$", "ëx😀 ", "ëy"),
        (r"^[^\p{Digit}\]\p{Space}]+$", "a[", "a]"),
        (r"^\p{Alpha}\p{Upper}\p{Lower}$", "ëËë", "ëëë"),
        (r"^\p{Alpha}\p{Digit}$", "e1", "ë1"),
        (r"(?i)^\p{Alpha}x$", "eX", "ëX"),
        (r"^[\\p{Digit}]$", "D", "1"),
    ],
)
def test_a_pattern_has_the_meaning_that_it_has_in_javascript_or_java(pattern, valid, invalid):
    strings = codec({"pattern": pattern})

    assert (True, False) == (accepts(strings, valid), accepts(strings, invalid))


@pytest.mark.parametrize(
    "schema",
    [
        {"patternProperties": LETTERS, "additionalProperties": False},
        DRAFT | {"allOf": [{"patternProperties": LETTERS}], "unevaluatedProperties": False},
        {"$ref": "other.json"},
    ],
)
def test_patterns_of_property_names_follow_the_same_rules_also_behind_a_reference(schema):
    objects = codec(schema, other=DRAFT | {"patternProperties": LETTERS, "additionalProperties": False})

    assert [True, False, False] == [accepts(objects, each) for each in ({"ë": 1}, {"ë": "1"}, {"1": 1})]


def test_an_invalid_pattern_is_named():
    with pytest.raises(BadData, match=r"^the schema's pattern \[a is not a valid ECMA 262"):
        codec({"pattern": "[a"}).encode('"a"')


@pytest.mark.parametrize("pattern", [r"[\p{Alnum}&&\p{Digit}]", r"[\p{Digit}[a]]"])
def test_a_class_that_only_java_can_combine_is_refused_and_not_misread(pattern):
    with pytest.raises(BadData, match="is not a valid ECMA 262"):
        codec({"pattern": pattern}).encode('"a"')


def test_all_matches_of_a_value_share_the_time_limit_and_the_next_value_is_checked_again(monkeypatch):
    strings = codec({"items": {"not": {"pattern": "^(a+)+$"}}})

    with monkeypatch.context() as patch:
        patch.setattr(codec_module, "SECONDS", 0.05)
        for value in (["a" * 60 + "!"], ["a" * 16 + "!"] * 5000):
            with pytest.raises(BadData, match=r"takes more than 0.05 s, at the pattern \^\(a"):
                strings.encode(json.dumps(value))

    assert (True, False) == (accepts(strings, ["a!"]), accepts(strings, ["a"]))


def test_other_users_of_the_library_keep_pythons_patterns():
    schema = parse("JSON", json.dumps({"pattern": r"^\d$"}))

    assert (False, True) == (accepts(codec_of(schema), "\u0661"), schema.native().is_valid("\u0661"))


def test_a_missing_engine_is_named_only_if_a_pattern_needs_it(monkeypatch):
    monkeypatch.setattr(ecma, "_engine", ecma._Engine())
    monkeypatch.setattr(ecma, "find_spec", lambda name: None)

    assert accepts(codec({"type": "string"}), "a")
    with pytest.raises(BadData, match="schemas need the package regress"):
        codec({"pattern": "a"}).encode('"a"')
