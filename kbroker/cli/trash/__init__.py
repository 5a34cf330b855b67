"""`kbroker trash`: lists, restores and purges what the brokers have kept of a deletion.

A restore uses the target topic, the permission checks, the sending and the offset commits of `cli/restore/`.

- `command` declares the subcommands, `restore` performs the steps of a restore, and `purge` those of a purge.
- `choice` chooses the entry, and recognizes a finished restore. `exposure` compares the ACLs of the old and new names.
- `copying` reads the trash and lists what is missing. `interim` saves the records of a topic that --replace deletes.
- `sampling` estimates how much of an entry has expired. `groups` handles deleted groups.
"""
