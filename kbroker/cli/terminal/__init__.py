"""Prints tables, errors, help and progress, and decides whether to ask for confirmation."""
