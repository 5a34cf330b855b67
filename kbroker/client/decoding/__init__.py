"""Pure functions that make keys, values and headers readable, for record pages, searches and `kbroker consume`.

- `records` decodes a topic's keys and values in the chosen formats, and `decoded` holds the result.
- `names` lists the formats that a user can choose, and `automatic` detects the format if the user chooses none.
- `formats` has the decoders that need no schema. `json_text` parses JSON and unescapes it for display.
- `frames` finds the schema id that Confluent's serializers write into a record.
- `internal_topics` decodes the records of Kafka's internal topics.
- `plain` works in the other direction, and encodes a number, a UUID or hex data as bytes.
"""
