"""Reading a backup: choose a point, plan its reads, fill logs from them. Nothing here writes to a bucket."""
