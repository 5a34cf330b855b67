"""The progress of groups: their lag and status, and resets of their offsets."""
