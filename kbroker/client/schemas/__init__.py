"""A client of any schema registry with Confluent's REST API, and the codecs of its schemas.

- `registry` calls the REST routes through `http`. `settings` holds the registry's addresses, TLS options and login.
- `catalog` fetches and caches the codecs that decode records.
- `encoding` serializes JSON with a schema. `originals` finds the schema that the JSON was decoded with.
- `names` parses a reference to a schema, such as orders-value@2, an id or a GUID.
- `files` reads schema files and detects their type, and `faults` words the errors for an invalid file.
  `json_keywords` tells a JSON Schema from other JSON.
- `texts` formats a schema for display, and computes the diff of two schemas.
"""
