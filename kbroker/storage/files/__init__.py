"""The file system: the real disk, locks, the page cache, what is durable, errors, a reserve, small text files."""
