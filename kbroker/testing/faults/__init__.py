"""The faults of a `FaultyBroker`: which requests they hit, what they do to them, and the timeline of what happened.

Knows nothing of pytest, nor of the process in which the broker runs.
"""
