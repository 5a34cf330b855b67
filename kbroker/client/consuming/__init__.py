"""Reads records from a cluster, with or without a consumer group.

- `consumer` reads assigned partitions continuously. `log_reader` reads at any offset, forwards or backwards.
- `membership` joins a group, assigns partitions, sends heartbeats and commits offsets.
- `fetching` sends Fetch requests, and waits for throttling to end or for tiered records to load.
- `fetch_results` builds a Fetch request, and decides what the response means for each partition.
- `batches` decodes fetched batches and checks their CRCs. `damage` finds out whether a broker withholds damaged
  batches.
- `truncation` finds out whether a new leader has lost records that a reader has passed.
- `record_json` writes a record as the JSON object that `kbroker produce` reads.
"""
