"""The file system: the real disk, locks, the page cache, its errors, a reserve of space, and the small text files."""
