"""Dead-letter topics (KIP-1191): the copies of records that a share group has given up.

The leader of a share partition stores such a record as ARCHIVING, appends its letter to the topic, and only then
archives it. A broker imports this package when it first has such a record.
"""
