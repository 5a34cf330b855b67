"""What holds for every format: references, the limits on size, and libraries that are loaded late."""

import subprocess
import sys

import pytest

from kbroker import schemas
from kbroker.extras import installing
from kbroker.schemas import InvalidSchema, Reference, SchemaTooLarge, limits, parse, resolve
from kbroker.schemas.comparison import Comparison


def run_python(code):
    done = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, timeout=60)
    assert "" == done.stderr
    return done.stdout.strip()


def test_each_reference_is_looked_up_once_also_in_a_circle():
    a, b, c = (Reference(name, f"{name}-value", 1) for name in "abc")
    stored = {a: ("A", [b, c]), b: ("B", [c]), c: ("C", [a])}

    assert {"a": "A", "b": "B", "c": "C"} == resolve([a], stored.pop)


def test_a_missing_reference_is_named():
    with pytest.raises(InvalidSchema, match="version 3 of the subject 'money', which does not exist"):
        resolve([Reference("money.proto", "money", 3)], {}.get)


def test_an_endless_chain_of_references_is_refused():
    def find(reference):
        return "", [Reference(str(reference.version), "chain", reference.version + 1)]

    with pytest.raises(SchemaTooLarge, match="more than 200 direct and indirect references"):
        resolve([Reference("first", "chain", 1)], find)


@pytest.mark.parametrize("schema_type", schemas.SCHEMA_TYPES)
def test_texts_beyond_the_limits_are_refused_unread(schema_type):
    longest = " " * limits.TEXT_CHARACTERS_MAX

    with pytest.raises(SchemaTooLarge, match="the limit is 1,000,000"):
        parse(schema_type, longest + " ")
    with pytest.raises(SchemaTooLarge, match="references have more than 4,000,000 characters"):
        parse(schema_type, "", dict.fromkeys("abcde", longest))


def test_a_comparison_stops_at_its_limit_of_steps():
    comparison = Comparison()
    comparison.steps.take(limits.COMPARISON_STEPS_MAX - 1)

    assert [] == comparison.judge("the last pair", list)
    with pytest.raises(SchemaTooLarge, match="more than 500,000 steps"):
        comparison.judge("one more", list)


def test_an_unknown_schema_type_is_invalid():
    with pytest.raises(InvalidSchema, match="Use one of AVRO, JSON, PROTOBUF"):
        parse("XML", "<a/>")


def test_an_avro_schema_is_parsed_and_compared_without_any_library():
    code = (
        "import sys\n"
        "from kbroker import schemas\n"
        "schemas.require_libraries()\n"
        "parsed = schemas.parse('AVRO', '\"int\"')\n"
        "schemas.incompatibilities(reader=parsed, writer=parsed)\n"
        "print([name for name in ('avro', 'jsonschema', 'google.protobuf', 'grpc_tools') if name in sys.modules])"
    )

    assert "[]" == run_python(code)


@pytest.mark.parametrize(
    "module, package, call",
    [
        ("google", "protobuf", "require_libraries()"),
    ],
)
def test_a_missing_library_names_the_extra(module, package, call):
    code = (
        "import sys\n"
        "from kbroker.schemas import *\n"
        f"sys.modules[{module!r}] = None\n"
        f"try: {call}\n"
        "except MissingLibrary as error: print(error)"
    )

    assert f"schemas need the package {package}: {installing('registry')}" == run_python(code)
