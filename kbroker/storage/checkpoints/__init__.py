"""The four offset checkpoints of a log directory, and the rounds that save logs before their recovery points rise."""
