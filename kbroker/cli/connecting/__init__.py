"""Decides which cluster and schema registry a command connects to, and with which TLS options and login."""
