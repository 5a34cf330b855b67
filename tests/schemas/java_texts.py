"""Files of Protobuf, each with the text that Confluent's Java client makes of its generated code."""

ENTRY = "message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }"

PAIRS = {
    "maps": (
        """syntax = "proto3"; package shop;
        message Order {
          message Line { map<bool, bytes> flags = 1; }
          map<string, string> labels = 1;
          string id = 2;
          map<sint64, Line> lines_by_number = 3 [deprecated = true];
        }""",
        """syntax = "proto3";
package shop;

message Order {
  repeated .shop.Order.LabelsEntry labels = 1;
  string id = 2;
  repeated .shop.Order.LinesByNumberEntry lines_by_number = 3 [deprecated = true];

  message Line {
    repeated .shop.Order.Line.FlagsEntry flags = 1;

    message FlagsEntry {
      option map_entry = true;

      bool key = 1;
      bytes value = 2;
    }
  }
  message LabelsEntry {
    option map_entry = true;

    string key = 1;
    string value = 2;
  }
  message LinesByNumberEntry {
    option map_entry = true;

    sint64 key = 1;
    .shop.Order.Line value = 2;
  }
}
""",
    ),
    "proto2": (
        r"""syntax = "proto2";
        message Blob {
          optional bytes magic = 1 [default = "\001a b//\"];,"];
          optional bytes empty = 2 [default = ""];
          required bytes old = 3 [default = "x,", deprecated = true];
          optional bytes named = 4 [default = "y,", json_name = "n"];
          optional double far = 5 [default = -inf];
          map<int32, string> names = 6;
        }""",
        r"""
message Blob {
  optional bytes magic = 1 [default = \001a b//\"];,];
  optional bytes empty = 2 [default = ];
  required bytes old = 3 [
    deprecated = true,
    default = x,
  ];
  optional bytes named = 4 [
    default = y,,
    json_name = "n"
  ];
  optional double far = 5 [default = -inf];
  repeated .Blob.NamesEntry names = 6;

  message NamesEntry {
    option map_entry = true;

    optional int32 key = 1;
    optional string value = 2;
  }
}
""",
    ),
    "normalized enum": (
        'syntax = "proto3"; enum Sign { ZERO = 0; MINUS = -1; PLUS = 1; }',
        'syntax = "proto3";\n\nenum Sign {\n  MINUS = -1;\n  ZERO = 0;\n  PLUS = 1;\n}\n',
    ),
}

TWO_AFTER_MAP = """syntax = "proto3"; package shop;
message Order { map<string, string> labels = 1; message Line { int32 count = 1; } message Note { int32 words = 1; } }"""
TWO_AFTER_MAP_OF_JAVA = """syntax = "proto3";
package shop;

message Order {
  repeated .shop.Order.LabelsEntry labels = 1;

  message LabelsEntry {
    option map_entry = true;

    string key = 1;
    string value = 2;
  }
  message Line {
    int32 count = 1;
  }
  message Note {
    // A comment,
    // on two lines.
    int32 words = 1;
  }
}
"""

EDITION = """edition = "2023"; package shop;
option features.enum_type = CLOSED;
message Order {
  reserved old;
  int32 id = 1 [features.field_presence = LEGACY_REQUIRED];
  string note = 2 [features.field_presence = IMPLICIT];
  Order next = 3 [features.message_encoding = DELIMITED];
  map<int32, string> names = 4 [features.utf8_validation = NONE];
}"""
EDITION_OF_JAVA = """package shop;

option features = {
  enum_type: CLOSED
};

message Order {
  reserved "old";

  optional int32 id = 1 [features = {
    field_presence: LEGACY_REQUIRED
  }];
  optional string note = 2 [features = {
    field_presence: IMPLICIT
  }];
  optional .shop.Order next = 3 [features = {
    message_encoding: DELIMITED
  }];
  repeated .shop.Order.NamesEntry names = 4 [features = {
    utf8_validation: NONE
  }];

  message NamesEntry {
    option map_entry = true;

    optional int32 key = 1 [features = {
      utf8_validation: NONE
    }];
    optional string value = 2 [features = {
      utf8_validation: NONE
    }];
  }
}
"""
