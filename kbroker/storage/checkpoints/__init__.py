"""The four offset checkpoints of a log directory."""
