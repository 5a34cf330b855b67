"""Writes records to a cluster."""
