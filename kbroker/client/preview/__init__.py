"""Finds the consequences of a change before it is made, for the command line, the console and `kbroker apply`."""
