"""Sending a share group's failed jobs again, each once. `run` explains the stages."""
