"""The journal of a log directory: one sync makes the small writes of all its logs durable. Nobody reads records from it.

- `format`: headers, groups and entries as bytes; `files`: the two files; `group_writer` has the kernel or a thread write
- `journal` makes the files and gives each group its place; `generation`: the segments with entries in one file
- `live_entries` retires a file, for which `segment_syncs` sync the segments
- `replay` writes live entries into their segments at a start

A *group* is the entries of one sync, as in group commit; it has nothing to do with consumer groups.
Comments name the rules of docs/decisions/0030-one-journal-for-small-writes.md by number.
"""
