"""A Kafka client on asyncio streams, and the logic that the command line, the console and the other tools share.

The client works with Kafka 2.4 or later, and uses the API versions that both sides support. It does not parse
command-line options or print results, but some of its messages suggest a `kbroker` command or option. A ClientError has
a message and possibly a `Cause`, for which the caller adds its own advice.

The modules in this folder connect to a cluster:

- `cluster` keeps the connections, and caches the leaders and coordinators. `identity` checks that each connection leads
  to the cluster that the user named.
- `routing` is the table of each request's destination and retries, and `sending` applies it for `Cluster.send`.
- `connection` is the connection to one broker, and negotiates API versions. `memo` caches repeated requests.
- `settings` holds the addresses, TLS options and credentials. `options` lists the options of Kafka's own clients, and
  `hosts` classifies host names and addresses.
- `sasl` logs in, and `tokens` gets OAuth tokens.
- `tls_trust` explains why the client rejects a broker's certificate, and `tls_alerts` why a broker rejects the
  client's.
- `changes` checks every request that changes something, and refuses it if the settings are read-only.
- `errors` defines the errors. `commands` writes the `kbroker` commands that messages suggest, and `shell` quotes them.
- `tasks` runs asyncio tasks concurrently without leaving any behind.

The subfolders use these connections:

- `admin/` describes and changes topics, configs, groups, ACLs, quotas, users and replicas.
- `producing/` writes records, and `consuming/` reads them.
- `decoding/` makes keys and values readable, and `schemas/` is the client of a schema registry.
- `search/` browses and filters a topic's records.
- `progress/` computes a group's lag and status, and resets its offsets. `resending/` resends a share group's
  dead-lettered records.
- `monitoring/` evaluates a cluster's health, write rates, connected clients and open transactions.
- `preview/` decides the warnings before a change or a deletion.
- `trash/` lists and reads what the brokers keep of deletions. `change_list/` lists who changed what, and how to revert it.
"""
