"""Evaluates a cluster's health and load."""
