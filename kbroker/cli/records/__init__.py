"""Records on stdin and stdout: lines, JSON and format strings. Knows no subcommand."""
