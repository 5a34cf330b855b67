"""Regular expressions in RE2's syntax, for short names of printable ASCII: topics and most transactional ids.

Python's `re` backtracks, and RE2 has no wheels for musl.
`syntax` reads a pattern into a `program`, with the character classes of `classes`; `matcher` runs a program on names.
The package knows nothing of groups or transactions.
"""
