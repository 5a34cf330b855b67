"""Log lines, metrics and health checks. Imports no other package of ours."""
