"""Admin calls: the requests that describe or change topics, groups, users and brokers."""
