"""A client of any schema registry with Confluent's REST API, and the codecs of its schemas."""
