"""Small parsers and formatters of text, which the broker and the tools share. They do no I/O."""
