"""The checks of `kbroker doctor`. They return `findings` and print nothing.

- `probe` checks one address: DNS, TCP, TLS and the Kafka protocol. `strict` checks its certificate as stricter clients
  would.
- `walk` checks the cluster as a client uses it: Metadata, each advertised address, and then producing and consuming.
- `partitions` turns the cluster's health report into findings about brokers, partitions, racks and the backup.
- `acls` finds ACLs for network ranges that the cluster does not enforce.
- `idle_groups` finds groups whose offsets will expire before their unread records do.
- `bucket` tests an object store, and `services` a schema registry or a console.
"""

from __future__ import annotations
