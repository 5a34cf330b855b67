"""Saves the offsets of deleted topics and deleted groups in the trash of every broker.

`saver` decides what is saved, and `copies` makes it durable here and on the other brokers. The storage is
`storage/trash/offsets.py`, and docs/internals/design-trash.md explains how a restore knows that nothing is missing.
"""
