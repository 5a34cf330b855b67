"""Prints tables, errors, help and progress, and decides whether to ask for confirmation.

- `output` prints a table for a terminal, for a pipe or as JSON, and escapes untrusted text.
- `table_layout` fits a table into the terminal's width, `error_layout` wraps an error, and `help_layout` orders the
  options in `--help`.
- `progress` shows the progress of long work on stderr.
- `questions` decides whether a command asks before a change, refuses without --yes, or goes ahead.
- `prompt` detects whether a person typed the command at a shell prompt, or a script runs it.
"""
