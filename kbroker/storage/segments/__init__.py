"""One segment: its file of batches, its indexes, and the ways to read them. Knows no log."""
