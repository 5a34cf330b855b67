"""The client's view of the trash, which combines the trashes of all brokers.

- `entries` lists what can be restored, and says which copy of each partition is complete.
- `reading` reads a partition from those copies, and `offsets` reads the groups' saved offsets.
- `listing` has the rows that the command line and the console show of both.
- `deletions` says whether the trash would keep a deletion, and writes the command that undoes it.
- `undo` words that for the prompt before a deletion, and checks afterwards what the trash has kept.
- `purging` makes a deletion final.
- `group_losses` describes the records that a group has lost, and finds those that the trash still has.
"""
