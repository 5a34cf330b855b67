"""Evaluates a cluster's health and load.

- `health` decides which partitions are unhealthy, and which brokers and racks can safely be lost. It evaluates the
  facts that `client/admin/survey.py` collects.
- `tier_health` evaluates tiered storage: sizes, stalls and lost objects.
- `rates` measures the write rates of topics.
- `connected_clients` lists the clients with their load, and `quota_proposals` computes the quota to suggest for each.
- `open_transactions` finds open transactions, decides which are hanging, and aborts them.
"""
