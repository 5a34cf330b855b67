"""One broker as a whole: builds its parts, starts and stops them. Knows nothing of the process."""
