"""JSON Schema, drafts 4 to 2020-12. A reader is compatible if it accepts every value that the writer accepts."""
