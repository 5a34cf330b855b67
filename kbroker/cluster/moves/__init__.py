"""Replica moves that the controller makes to rebuild a lost broker's replicas, to empty a broker, or to balance.

The controller also spreads out replicas that had to share a rack, and adds replicas to topics that follow the cluster.

The cluster state stores only the users' requests (intents) and the moves in progress. Each round plans from scratch, so
a new controller simply continues. Only `mover` and `usage` use timers and the network. This package does not copy any
records.
"""
