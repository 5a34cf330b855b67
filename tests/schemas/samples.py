"""Schemas that use every part of their language. Tests print them again, and the fuzzer mutates them."""

PROTOBUF_FILES = {
    "proto3": r"""
        syntax = "proto3";
        package shop.v1;
        import "google/protobuf/timestamp.proto";
        import public "google/type/money.proto";
        import "confluent/type/decimal.proto";
        option java_package = "com.shop \"é\"\n";
        option optimize_for = CODE_SIZE;
        message Order {
          option deprecated = true;
          reserved 20, 30 to 40, 1000 to max;
          reserved "old", "older";
          message Line { sint64 count = 1; confluent.type.Decimal weight = 2; }
          map<string, Line> lines = 9;
          message Note {}
          optional string order_id = 1 [json_name = "ID", deprecated = true];
          oneof payment { google.type.Money cash = 4; bytes card = 3; }
          repeated fixed32 codes = 5 [packed = false];
          google.protobuf.Timestamp placed_at = 6;
          State state = 7;
          enum State { option allow_alias = true; NEW = 0; FRESH = 0; LOST = -1 [deprecated = true]; reserved 5 to max; }
        }
        service Orders {
          rpc Place(Order) returns (stream Order.Note) { option idempotency_level = IDEMPOTENT; }
          rpc Watch(stream Order) returns (Order);
        }
    """,
    "proto2": r"""
        message Old {
          required int32 a = 1 [default = -7];
          optional string b = 2 [default = "a\"b\\c\té"];
          optional bytes c = 3 [default = "\000\377\"x"];
          optional double d = 4 [default = -inf];
          optional float e = 5 [default = 1e-3];
          optional Kind f = 6 [default = TWO];
          message Before {}
          repeated group Item = 7 [deprecated = true] { optional bool g = 1 [default = true]; }
          oneof choice { group Inner = 8 {} int32 plain = 9; }
          extensions 100 to 199, 500 to max;
          extend Old { optional int32 inside = 101; }
        }
        enum Kind { ONE = 1; TWO = 2; }
        extend Old { repeated string outside = 100; optional group More = 102 { optional int32 h = 1; } }
        message Last {}
    """,
    "custom options": r"""
        syntax = "proto3";
        package own;
        import "google/protobuf/descriptor.proto";
        import "confluent/meta.proto";
        enum Level { LOW = 0; HIGH = 1; }
        message Rule { repeated string words = 1; map<string, int32> limits = 2; Level level = 3; bytes key = 4; }
        extend google.protobuf.FieldOptions {
          Rule rule = 50001; repeated int32 marks = 50002; float share = 50003; Level level = 50004; bytes salt = 50005;
        }
        extend google.protobuf.OneofOptions { bool needed = 50001; }
        message User {
          option (confluent.message_meta) = { doc: "a user", params: [{ key: "b", value: "1" }, { key: "a", value: "2" }] };
          string name = 1 [(rule) = { words: ["é\n", "b"] limits { key: "k" value: 1 } key: "\377" }, (rule).level = HIGH];
          int32 age = 2 [(marks) = 2, (marks) = -1, (share) = 0.1, (level) = HIGH, (salt) = "\001a"];
          oneof contact { option (needed) = true; string mail = 3 [(confluent.field_meta).tags = "PII"]; }
        }
    """,
    "edition 2023": """
        edition = "2023";
        option features.field_presence = IMPLICIT;
        message New {
          reserved old;
          int32 a = 1 [features.field_presence = LEGACY_REQUIRED];
          New b = 2 [features.message_encoding = DELIMITED];
          map<string, string> c = 3 [features.utf8_validation = NONE];
        }
    """,
}

_CONSTRAINTS = {
    "id": {"type": "integer", "minimum": 1, "exclusiveMaximum": 1e9, "multipleOf": 2},
    "name": {
        "type": ["string", "null"],
        "minLength": 1,
        "maxLength": 9,
        "pattern": "^[a-z]+$",
        "format": "email",
    },
    "state": {"enum": ["new", 1, None, [1], {"a": True}], "default": "new"},
    "tags": {"type": "array", "contains": {"const": "a"}, "uniqueItems": True, "minItems": 1, "maxItems": 5},
    "payment": {"oneOf": [{"$ref": "#/$defs/card"}, {"type": "null"}], "not": {"required": ["pin"]}},
    "parent": {"$ref": "#"},
}
_OBJECT = {
    "$id": "https://example.com/order.json",
    "type": "object",
    "$defs": {
        "card": {"allOf": [{"type": "object"}, {"anyOf": [{"required": ["number"]}, {"maxProperties": 0}]}]}
    },
    "patternProperties": {"^x-": {"type": "string"}, "^(y|z)+$": True},
    "propertyNames": {"maxLength": 20},
    "required": ["id"],
    "if": {"properties": {"state": {"const": "new"}}},
    "then": {"required": ["name"]},
    "else": {"minProperties": 2},
}
JSON_SCHEMAS = {
    "draft 7": {
        **_OBJECT,
        "properties": {**_CONSTRAINTS, "pair": {"items": [{"type": "number"}], "additionalItems": False}},
        "additionalProperties": False,
        "dependencies": {"name": ["state"], "tags": {"required": ["name"]}},
    },
    "draft 2020-12": {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **_OBJECT,
        "properties": {
            **_CONSTRAINTS,
            "pair": {"prefixItems": [{"type": "number"}], "unevaluatedItems": False},
            "some": {"contains": {"type": "null"}, "minContains": 2, "maxContains": 3},
        },
        "unevaluatedProperties": False,
        "dependentRequired": {"name": ["state"]},
        "dependentSchemas": {"tags": {"required": ["name"]}},
    },
}
