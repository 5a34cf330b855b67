"""Checks of logs that are in use. They change no log, and report damage to `PartitionLog.damaged`.

- `log_check` goes through a log, and has a thread do the `verification` of one stretch after another
- the `scrubber` checks all logs in the background; replication checks the source and the copy of a repair
- `spot_checks` read the few headers on which a decision rests
"""
