"""The client's view of the change list, in which a cluster records who changed what.

- `entries` asks a broker for the list, and says how complete it is.
- `wording` describes an entry's resource and values.
- `reverts` decides what brings back the old values of each entry, and `revert_commands` writes those commands.
"""
