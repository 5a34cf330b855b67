"""Small files that stand for much. No broker runs here."""

import json

import pytest

from kbroker.client.preview.unknown_names import _shortened
from kbroker.provisioning import budget, document
from kbroker.provisioning.definitions import Definitions, WrongDefinition
from kbroker.provisioning.files import Files, Source

LONG = "a" * 10_000
TOO_MUCH = "exceed 1 MiB after their aliases, ACLs, schemas and passwords are expanded"


@pytest.fixture
def read(tmp_path, monkeypatch):
    """Read files with a budget of 1 MiB, beside a file `large` of a tenth of that."""
    monkeypatch.setattr(budget, "EXPANDED_BYTES_MAX", 1 << 20)
    (tmp_path / "large").write_text(json.dumps({"type": "object", "title": 10 * LONG}))
    return lambda *texts: Files(*(Source(text.encode(), str(tmp_path)) for text in texts))


def listed(entry, count):
    return f"[{', '.join(entry.replace('#', str(number)) for number in range(count))}]"


@pytest.mark.parametrize(
    "text_for",
    [
        pytest.param(lambda count: f"x-a: &a {10 * LONG}\nx-b: {listed('*a', count)}", id="aliases"),
        pytest.param(lambda count: f"schemas: {listed('{subject: s#, file: large}', count)}", id="schemas"),
        pytest.param(
            lambda count: (
                f"acls: [{{principal: 'User:{LONG}', operations: read, topic: {listed('t#', 10 * count)}}}]"
            ),
            id="ACLs",
        ),
        pytest.param(lambda count: json.dumps({"x-a": [[]] * 3000 * count}), id="short values"),
    ],
)
def test_what_a_file_stands_for_counts_towards_the_limit(read, text_for):
    read(text_for(5))

    with pytest.raises(WrongDefinition, match=TOO_MUCH):
        read(text_for(12))


def test_all_files_of_a_run_share_the_limit(read):
    text = f"x-a: {40 * LONG}"
    read(text, text)

    with pytest.raises(WrongDefinition, match=TOO_MUCH):
        read(text, text, text)


@pytest.mark.parametrize("path", ["large", "/dev/zero"])
def test_the_files_of_passwords_count_also_if_they_hold_none(read, path):
    files = read(f"users: {listed(f'{{name: u#, password_file: {path}}}', 12)}")

    with pytest.raises(WrongDefinition, match=f"line 1: .*{TOO_MUCH}"):
        files.passwords({})


def test_aliases_of_a_long_text_are_refused_at_their_line():
    text = f"x-a: &a {10 * LONG}\nx-b: &b {listed('*a', 100)}\nx-c: {listed('*b', 100)}"

    with pytest.raises(WrongDefinition, match="line 3: the aliases expand to more than 64 MiB"):
        Files(Source(text.encode()))


@pytest.mark.parametrize(
    "text", [f"x-a: {listed('[]', 200)}", json.dumps({"x-a": [0] * 200})], ids=["YAML", "JSON"]
)
def test_a_file_with_too_many_values_is_refused(read, monkeypatch, text):
    monkeypatch.setattr(document, "VALUES_MAX", 100)

    with pytest.raises(WrongDefinition, match=r"values\. Split it"):
        read(text)


def test_a_schema_behind_very_many_line_ends_is_read(read, tmp_path):
    (tmp_path / "order").write_text("\n" * 500_000 + '{"type": "object"}')

    assert "JSON" == read("schemas: [{subject: s, file: order}]").definitions.schemas[0].type


def test_names_are_found_among_prefixes_that_begin_with_each_other():
    wanted = Definitions(prefixes=("shop.eu.", "shop.", "pay."), principals=("User:ann", "User:shop.*"))

    names = ["a", "pay", "pay.x", "shop.a", "shop.eu.x", "shop.us", "shopping"]
    assert ["pay.x", "shop.a", "shop.eu.x", "shop.us"] == list(filter(wanted.claims, names))
    principals = ["User:an", "User:ann", "User:anna", "User:shop.web"]
    assert ["User:ann", "User:shop.web"] == list(filter(wanted.manages, principals))


def test_no_slip_is_sought_for_a_name_that_nobody_types():
    assert ({"ab", "a", "b"}, set()) == (_shortened("Ab"), _shortened(LONG))
