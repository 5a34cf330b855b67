"""The limits on a schema and on a comparison. Beyond one of them the call raises SchemaTooLarge."""

from __future__ import annotations

# Characters of one schema's text. A record of `_schemas` holds little more with a broker's default message.max.bytes.
TEXT_CHARACTERS_MAX = 1_000_000
# Schemas that one schema refers to, directly or through others, and the characters of all their texts.
REFERENCES_MAX = 200
REFERENCED_CHARACTERS_MAX = 4_000_000
# Arrays and objects inside each other in the JSON of a schema. The libraries recurse, and Python's stack is limited.
NESTING_MAX = 100
# Characters of a type's full name in Avro and Protobuf. Each type repeats its namespace or package.
NAME_CHARACTERS_MAX = 1000
# Characters of all full names that an Avro schema and its references define or use. A short name gets a long namespace.
NAMES_CHARACTERS_MAX = 20_000_000
# Steps of one comparison. A step compares two types, or looks at one field, branch or symbol.
COMPARISON_STEPS_MAX = 500_000
# Steps for the branches of JSON Schema that were tried in vain, after the likeliest one. Their number can be quadratic.
BRANCH_SEARCH_STEPS_MAX = 100_000
# Types that a comparison enters one inside the other. Named types and `$ref` reach deeper than the text is nested.
COMPARISON_DEPTH_MAX = 150
# Reasons that one comparison returns. It leaves the others out, and raises nothing.
REASONS_MAX = 50
# Seconds for the parser of Protobuf to read one file, and for following the `$ref` of one JSON Schema.
PARSER_SECONDS_MAX = 10
