"""Protobuf schemas: text and descriptor, imports, protoc's process, and the reasons of a comparison."""

import base64
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.schema_registry.confluent import meta_pb2
from confluent_kafka.schema_registry.confluent.type import decimal_pb2, variant_pb2
from google.protobuf import descriptor_pb2, struct_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.type import datetime_pb2

from kbroker.schemas import InvalidSchema, ParserFailed, SchemaTooLarge, incompatibilities, parse
from kbroker.schemas.protobuf import built_in
from kbroker.schemas.protobuf.protoc import PROTOC, Protoc
from tests.schemas.samples import PROTOBUF_FILES


def proto(body, references=None, syntax="proto3"):
    head = 'edition = "2023";' if syntax == "2023" else f'syntax = "{syntax}";'
    return parse("PROTOBUF", f"{head}\n{body}", references)


def descriptor_of(schema):
    return FileDescriptorProto.FromString(base64.b64decode(schema.serialized))


def encoded(file):
    return base64.b64encode(file.SerializeToString()).decode()


def test_the_stored_text_has_full_type_names_and_no_comments():
    parsed = proto(
        "package shop; /* an order */ message Order{message Line{} repeated Line lines=2;string id=1;}"
    )

    assert parsed.text == (
        'syntax = "proto3";\n'
        "package shop;\n"
        "\n"
        "message Order {\n"
        "  repeated .shop.Order.Line lines = 2;\n"
        "  string id = 1;\n"
        "  message Line {\n"
        "  }\n"
        "}\n"
    )


@pytest.mark.parametrize("name", PROTOBUF_FILES)
def test_the_stored_text_and_the_descriptor_compile_to_the_same_schema(name):
    first = parse("PROTOBUF", PROTOBUF_FILES[name])

    for again in (parse("PROTOBUF", first.text), parse("PROTOBUF", first.serialized)):
        assert (first.text, descriptor_of(first)) == (again.text, descriptor_of(again))
    assert first.normalized_text == parse("PROTOBUF", first.normalized_text).normalized_text


@pytest.mark.parametrize("module", [struct_pb2, datetime_pb2])
def test_the_descriptor_of_generated_code_equals_its_proto_file(module):
    sent = base64.b64encode(module.DESCRIPTOR.serialized_pb).decode()

    from_text = parse("PROTOBUF", built_in.text_of(module.DESCRIPTOR.name))

    assert from_text.text == parse("PROTOBUF", sent).text


def test_a_client_may_register_descriptor_proto_itself():
    sent = base64.b64encode(descriptor_pb2.DESCRIPTOR.serialized_pb).decode()
    name = "google/protobuf/descriptor.proto"

    parsed = proto(
        f'import "{name}"; extend google.protobuf.FileOptions {{ int32 n = 50000; }} option (n) = 3;',
        {name: parse("PROTOBUF", sent).text},
    )

    assert "option (n) = 3;" in parsed.text


@pytest.mark.parametrize("module", [meta_pb2, decimal_pb2, variant_pb2])
def test_the_built_in_files_of_confluent_fit_those_of_its_client(module):
    theirs = parse("PROTOBUF", base64.b64encode(module.DESCRIPTOR.serialized_pb).decode())

    ours = parse("PROTOBUF", built_in.text_of(module.DESCRIPTOR.name))

    assert descriptor_of(theirs).message_type == descriptor_of(ours).message_type
    assert descriptor_of(theirs).extension == descriptor_of(ours).extension


def test_an_option_of_confluent_needs_no_import():
    parsed = proto('message A { string a = 1 [(confluent.field_meta).tags = "PII"]; }')

    assert 'string a = 1 [(confluent.field_meta) = { tags: "PII" }];' in parsed.text


def test_the_order_of_fields_and_imports_does_not_count_for_the_identity_but_that_of_messages_does():
    imports = ['import "google/type/money.proto";', 'import "google/protobuf/any.proto";']
    one = proto("".join(imports) + "message A { int32 a = 1; int32 b = 2; } message B {}")
    other = proto("".join(imports[::-1]) + "message A { int32 b = 2; int32 a = 1; } message B {}")
    swapped = proto("".join(imports) + "message B {} message A { int32 a = 1; int32 b = 2; }")

    assert one.text != other.text
    assert one.identity == other.identity != swapped.identity


def test_a_nested_message_keeps_its_index_among_the_entries_of_maps():
    parsed = proto(
        "message A { map<int32, int32> z = 2; message N {} map<int32, int32> y = 1; message M {} }"
    )

    for text in (parsed.text, parsed.normalized_text):
        nested = [each.name for each in descriptor_of(parse("PROTOBUF", text)).message_type[0].nested_type]
        assert (1, 3) == (nested.index("N"), nested.index("M"))


@pytest.mark.parametrize(
    "name", ["bank/money.proto", "../money.proto", "/money", "schema.proto", "default", 'a"=:é']
)
def test_a_reference_may_have_any_name_and_either_form(name):
    cents = proto("message Cents { int64 n = 1; }")
    money = proto('import "cents"; message Money { Cents cents = 1; }', {"cents": cents.text})
    references = {name: money.serialized, "cents": cents.text}
    literal = name.replace('"', '\\"')

    parsed = proto(
        f'// import "no";\nimport /* the */ "{literal}"; message Order {{ Money price = 1; }}', references
    )

    assert [name] == [each.name for each in parsed.native().dependencies]
    assert parsed.text == parse("PROTOBUF", parsed.serialized, references).text


def test_an_import_is_never_read_from_a_file(tmp_path, monkeypatch):
    (tmp_path / "money.proto").write_text('syntax = "proto3"; message Money {}')
    monkeypatch.chdir(tmp_path)

    for name in ("money.proto", tmp_path / "money.proto", "google/type/../type/money.proto"):
        with pytest.raises(InvalidSchema, match=r"is not built in\. Add it as a reference"):
            proto(f'import "{name}";')


@pytest.mark.parametrize(
    "text, message",
    [
        (" ", "the text is empty"),
        ("nonsense", "neither a .proto file nor a FileDescriptorProto"),
        ('{"type": "string"}', "line 1 of the schema: Expected top-level statement"),
        ("message A {\n optional B b = 1; }", '^line 2 of the schema: "B" is not defined.$'),
        ("message A { optional int32 a = 1; optional int32 b = 1; }", "Field number 1 has already been used"),
        ('import "bad";', 'line 1 of the reference "bad": Expected'),
        ('import "circle";', "recursively imports itself"),
        ("// \ud800\n;", "an unpaired surrogate"),
        (
            encoded(FileDescriptorProto(message_type=[{"name": "A {} message B"}])),
            "Invalid symbol name|not a valid identifier",
        ),
    ],
    ids=range(9),
)
def test_an_invalid_schema_is_refused_with_its_cause(text, message):
    with pytest.raises(InvalidSchema, match=message):
        parse("PROTOBUF", text, {"bad": "message {", "circle": 'import "circle";'})


def test_messages_that_are_nested_without_end_are_refused():
    # Old versions of protoc have no limit, and crash in their own process.
    with pytest.raises((InvalidSchema, SchemaTooLarge), match=r"line 1 of the schema|protoc crashed"):
        parse("PROTOBUF", "message A {" * 5000)


def test_a_custom_option_that_no_import_defines_is_not_dropped():
    file = descriptor_of(proto('message A { string a = 1 [(confluent.field_meta).tags = "PII"]; }'))
    file.ClearField("dependency")

    with pytest.raises(InvalidSchema, match="no import defines the custom option with the number 1088"):
        parse("PROTOBUF", encoded(file))


def test_threads_parse_at_once():
    with ThreadPoolExecutor(3) as threads:
        parsed = list(threads.map(lambda number: proto(f"message M{number} {{}}"), range(12)))

    assert [[f"M{number}"] for number in range(12)] == [
        list(each.native().message_types_by_name) for each in parsed
    ]


def test_a_parser_that_was_killed_while_idle_is_replaced():
    proto("message A {}")
    os.kill(PROTOC._idle.pid, signal.SIGKILL)

    assert "message B" in proto("message B {}").text


@pytest.mark.slow
def test_a_parser_that_takes_too_long_is_ended(tmp_path):
    """protoc waits for ever to read a named pipe."""
    os.mkfifo(tmp_path / "slow.proto")
    job = f'["{tmp_path}", 1, ["protoc", "-I.", "--descriptor_set_out=out", "slow.proto"]]\n'

    with pytest.raises(SchemaTooLarge, match="protoc took more than 1 s"):
        Protoc(seconds_max=1)._run(job.encode())


@pytest.mark.parametrize(
    "length, fields, message",
    [(2000, 1, "full name has more than 1000"), (60_000, 10_000, "more than 256 MiB")],
)
@pytest.mark.skipif(sys.platform != "linux", reason="limits the memory of a process")
def test_a_long_name_that_each_field_would_repeat_is_refused(length, fields, message):
    body = "".join(f"B b{number} = {number + 1};" for number in range(fields))

    with pytest.raises(SchemaTooLarge, match=message):
        proto(f"message {'A' * length} {{ message B {{}} {body} }}")


def test_a_missing_temporary_folder_names_the_fix(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))

    with pytest.raises(ParserFailed, match="set TMPDIR"):
        proto("message A {}")


TYPES = "message B {} message C {} enum E { ZERO = 0; }"


@pytest.mark.parametrize(
    "syntax, written, read, expected",
    [
        ("proto3", "int32 a = 1; string b = 2;", "int64 renamed = 1; bool c = 3;", []),
        ("proto3", "E a = 1; string b = 2;", "uint32 a = 1; repeated bytes b = 2;", []),
        ("proto3", "int32 a = 1;", "sint32 a = 1;", [("A.a", "FIELD_SCALAR_KIND_CHANGED")]),
        ("proto3", "float a = 1;", "fixed32 a = 1;", [("A.a", "FIELD_SCALAR_KIND_CHANGED")]),
        ("proto3", "B a = 1;", "bytes a = 1;", [("A.a", "FIELD_KIND_CHANGED")]),
        ("proto3", "B a = 1;", "C a = 1;", [("A.a", "FIELD_NAMED_TYPE_CHANGED")]),
        ("proto3", "message N {}", "", [("A.N", "MESSAGE_REMOVED")]),
        ("proto3", "map<string, B> a = 1; map<int32, B> b = 2;", "map<string, B> renamed = 1;", []),
        (
            "proto3",
            "map<string, B> a = 1;",
            "map<string, C> a = 1;",
            [("A.AEntry.value", "FIELD_NAMED_TYPE_CHANGED")],
        ),
        ("proto3", "int32 a = 1;", "optional int32 a = 1;", []),
        (
            "proto3",
            "repeated int32 a = 1;",
            "optional int32 a = 1;",
            [("A.a", "FIELD_NUMERIC_LABEL_CHANGED")],
        ),
        ("proto3", "B a = 1;", "oneof o { B a = 1; B b = 2; }", []),
        ("proto3", "oneof o { B a = 1; B b = 2; }", "oneof renamed { B a = 1; B b = 2; }", []),
        ("proto3", "oneof o { B a = 1; B b = 2; }", "oneof o { B a = 1; }", [("A.b", "ONEOF_FIELD_REMOVED")]),
        (
            "proto3",
            "B a = 1; B b = 2;",
            "oneof o { B a = 1; B b = 2; }",
            [("A.o", "MULTIPLE_FIELDS_MOVED_TO_ONEOF")],
        ),
        (
            "proto3",
            "oneof o { B a = 1; } B b = 2;",
            "oneof o { B a = 1; B b = 2; }",
            [("A.o", "FIELD_MOVED_TO_EXISTING_ONEOF")],
        ),
        ("proto2", "", "required B a = 1;", [("A.a", "REQUIRED_FIELD_ADDED")]),
        ("proto2", "optional B a = 1;", "required B a = 1;", [("A.a", "REQUIRED_FIELD_ADDED")]),
        ("proto2", "required B a = 1;", "", [("A.a", "REQUIRED_FIELD_REMOVED")]),
        (
            "2023",
            "",
            "int32 a = 1 [features.field_presence = LEGACY_REQUIRED];",
            [("A.a", "REQUIRED_FIELD_ADDED")],
        ),
        (
            "2023",
            "B a = 1;",
            "B a = 1 [features.message_encoding = DELIMITED];",
            [("A.a", "FIELD_KIND_CHANGED")],
        ),
    ],
)
def test_a_reason_names_the_field(syntax, written, read, expected):
    reader, writer = (proto(f"message A {{ {fields} }} {TYPES}", syntax=syntax) for fields in (read, written))

    assert expected == [(each.path, each.kind) for each in incompatibilities(reader=reader, writer=writer)]


def test_another_package_is_the_only_reason():
    reasons = incompatibilities(
        reader=proto("package b; message A {}"), writer=proto("package a; message A {}")
    )

    assert ["""package: the reader's package is "b", but the writer's is "a" (PACKAGE_CHANGED)"""] == list(
        map(str, reasons)
    )


def test_a_change_inside_a_reference_is_found():
    old, new = (
        proto(
            'import "m"; message Order { Money price = 1; }',
            {"m": f"message Money {{ optional {kind} cents = 1; }}"},
        )
        for kind in ("int64", "double")
    )

    assert [
        "Money.cents: the field 1 is double for the reader, and int64 for the writer (FIELD_SCALAR_KIND_CHANGED)"
    ] == [str(each) for each in incompatibilities(reader=new, writer=old)]


def test_a_reserved_name_that_is_not_utf8_is_sorted_with_the_other_names():
    parsed = parse("PROTOBUF", r'syntax = "proto3"; message M { reserved "\377", "old", "b"; }')

    assert r'reserved "b", "old", "\377";' in parsed.normalized_text
    assert parsed.identity == parse("PROTOBUF", parsed.normalized_text).identity
