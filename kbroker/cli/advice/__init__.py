"""The hints and suggested commands in the command line's messages."""
