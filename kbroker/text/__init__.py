"""Small parsers and formatters of text, which the broker and the tools share.

- `bootstrap` parses a list of bootstrap servers, `path_lists` a list of files, and `times` an age or a timestamp.
- `base64url` decodes base64url as Kafka does.
- `sizes` formats counts, byte sizes and durations.
- `spelling` finds "did you mean" hints for mistyped names.
- `quota_options` builds the arguments of a suggested `kbroker quota set` command.
"""
