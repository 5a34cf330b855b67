"""Protobuf schemas. protoc turns text into descriptors; the stored text is printed from those, and they are compared."""
