"""Protobuf texts that protoc rejects as printed: shadowed option names, and the texts that Karapace stores."""

import pytest

from kbroker.schemas import InvalidSchema, parse

PROTO3 = 'syntax = "proto3";\n'
DESCRIPTOR = 'import "google/protobuf/descriptor.proto";'
PII = "extend google.protobuf.FieldOptions { bool pii = 50001; }"
REFERENCES = {
    "acme.proto": f"{PROTO3}package acme; {DESCRIPTOR} {PII}",
    "inner.proto": f"{PROTO3}package com.acme; {DESCRIPTOR} {PII.replace('50001', '50002')}",
}
META = (
    'import "confluent/meta.proto"; message User { string name = 1 [(.confluent.field_meta).tags = "PII"]; }'
)
USER = 'import "acme.proto"; message User { string name = 1 [(.acme.pii) = true]; }'
# Each file, and the name with which its option must be printed.
SHADOWED = {
    "built in": (f"package io.confluent.demo; {META}", "(.confluent.field_meta)"),
    "own package": (f"package com.acme.orders; {USER}", "(.acme.pii)"),
    "imported package": (f'package com.orders; import "inner.proto"; {USER}', "(.acme.pii)"),
    "repeated word": (
        f"package shop.shop.v1; {DESCRIPTOR} {PII} message User {{ string name = 1 [(pii) = true]; }}",
        "(.shop.shop.v1.pii)",
    ),
    "field": (f"{DESCRIPTOR} {PII} message User {{ string pii = 1 [(.pii) = true]; }}", "(.pii)"),
    "message": (f"package shop; {USER} message acme {{}}", "(.acme.pii)"),
}
# Each original file, and the text that Karapace stores for its descriptor.
OF_KARAPACE = {
    "reserved": (
        f'{PROTO3}message A {{ reserved 2, 5 to 7; reserved "note", "old"; string id = 1; }}',
        f'{PROTO3}\nmessage A {{\n  reserved 2, 5 to 7, "note", "old";\n\n  string id = 1;\n}}\n',
    ),
    "alias": (
        f"{PROTO3}enum A {{ option allow_alias = true; X = 0; Y = 0; }} enum B {{ Z = 0; P = -1; Q = -2; }}",
        f"{PROTO3}\nenum A {{\n  X = 0;\n  Y = 0;\n}}\nenum B {{\n  Z = 0;\n  P = -1;\n  Q = -2;\n}}\n",
    ),
    "optional": (
        f"{PROTO3}message A {{ optional string note = 2; oneof real {{ int32 n = 3; }} }}",
        f"{PROTO3}\nmessage A {{\n  oneof _note {{\n    optional string note = 2;\n  }}\n"
        "  oneof real {\n    int32 n = 3;\n  }\n}\n",
    ),
    "proto2": (
        "message A { option deprecated = true; optional A next = 1; required int32 n = 2; oneof o { bool b = 3; } }",
        "message A {\n  option deprecated = true;\n\n  .A next = 1;\n  required int32 n = 2;\n\n"
        "  oneof o {\n    bool b = 3;\n  }\n}\n",
    ),
    "optimize_for": (
        f"{PROTO3}option optimize_for = CODE_SIZE; message A {{}}",
        f"{PROTO3}\noption optimize_for = 2;\n\nmessage A {{}}\n",
    ),
    "with a map": (
        f'{PROTO3}message A {{ reserved 2; reserved "x"; map<string, int32> m = 1; }}',
        f'{PROTO3}\nmessage A {{\n  reserved 2, "x";\n\n  repeated .A.MEntry m = 1;\n\n  message MEntry {{\n'
        "    option map_entry = true;\n\n    string key = 1;\n    int32 value = 2;\n  }\n}\n",
    ),
}


def new(text, references=REFERENCES):
    return parse("PROTOBUF", text, references)


def stored(text):
    return parse("PROTOBUF", text, REFERENCES, is_new=False)


@pytest.mark.parametrize("name", SHADOWED)
def test_a_shadowed_option_name_is_printed_with_a_leading_dot(name):
    text, option = SHADOWED[name]
    schema = new(PROTO3 + text)

    for form in (schema.text, schema.normalized_text, new(schema.serialized).text):
        assert option in form
        assert schema.identity == stored(form).identity
    assert schema.text == new(schema.text).text


def test_an_option_name_that_is_not_shadowed_keeps_its_text_without_a_dot():
    assert (
        'syntax = "proto3";\npackage acme.orders;\n\nimport "acme.proto";\n\n'
        "message User {\n  string name = 1 [(acme.pii) = true];\n}\n"
    ) == new(f"{PROTO3}package acme.orders; {USER}").text


@pytest.mark.parametrize("name", [name for name in SHADOWED if name != "imported package"])
def test_a_text_without_the_dot_is_the_same_schema(name):
    schema = new(PROTO3 + SHADOWED[name][0])
    without_dot = schema.text.replace("(.", "(")

    assert (schema.identity, schema.serialized) == (
        stored(without_dot).identity,
        stored(without_dot).serialized,
    )
    assert schema.text == new(without_dot).text


def test_a_reference_with_a_shadowed_option_is_repaired_without_changing_the_importer():
    references = {"user.proto": f"{PROTO3}package io.confluent.demo; {META.replace('(.', '(')}"}

    schema = new(f'{PROTO3}package shop; import "user.proto"; {META}', references)

    assert "[(confluent.field_meta)" in schema.text


def test_the_repair_of_an_option_changes_no_string_and_no_type_name():
    text = f"""{PROTO3}package com.acme; import "acme.proto";
        message User {{ string name = 1 [json_name = "a, (acme.pii)", (acme.pii) = true]; }}
        service Users {{ rpc Get(acme.User) returns (acme.User); }}"""

    assert '[json_name = "a, (acme.pii)", (.acme.pii) = true]' in new(text).text
    assert "rpc Get(.com.acme.User)" in new(text).text


def test_an_option_that_is_not_defined_anywhere_is_refused():
    with pytest.raises(InvalidSchema, match=r"line 2 .*acme\.secret"):
        new(f"{PROTO3}package com.acme.orders; {USER.replace('.acme.pii', 'acme.secret')}")


@pytest.mark.parametrize("name", OF_KARAPACE)
def test_karapaces_text_is_read_as_the_original_file_but_refused_as_a_new_schema(name):
    original, text = OF_KARAPACE[name]

    assert (new(original).identity, new(original).serialized) == (
        stored(text).identity,
        stored(text).serialized,
    )
    with pytest.raises(InvalidSchema):
        new(text)


def test_a_new_schema_can_import_karapaces_text():
    schema = new(
        f'{PROTO3}import "a.proto"; message B {{ A a = 1; }}', {"a.proto": OF_KARAPACE["reserved"][1]}
    )

    assert ["id"] == list(schema.native().message_types_by_name["B"].fields[0].message_type.fields_by_name)


def test_an_error_after_a_repair_has_the_line_number_of_the_stored_text():
    with pytest.raises(InvalidSchema, match=r"^line 11 of the schema.*Missing"):
        stored(OF_KARAPACE["optional"][1] + "message B { Missing m = 1; }")


@pytest.mark.parametrize(
    "text",
    [
        "syntax;",
        "enum A { = ; x = ; y; }",
        "message A { oneof b { optional; } reserved ,; }",
        "option optimize_for =;",
    ],
)
def test_a_stored_text_that_no_repair_helps_is_invalid(text):
    with pytest.raises(InvalidSchema):
        stored(text)
