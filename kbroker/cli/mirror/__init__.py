"""The options, connections and output of `kbroker mirror`. The replication itself is in the package `kbroker.mirror`.

- `commands` defines the subcommands and their options.
- `connecting` connects to the source and target clusters.
- `printing` prints progress, reports and the confirmation prompt of `promote --force`. `tables` declares the tables.
"""
