"""The `kbroker cluster` commands, which show a cluster's health and manage the placement of replicas and leaders.

- `status` has the command of that name, and `status_tables` its tables. `client/monitoring/health.py` decides what is
  unhealthy.
- `moves` has `balance` and `remove`. `plans` formats the controller's plan, and `waiting` waits for its reassignments.
- `leaders` has `elect-leaders`.
- `losses` has `accept-loss` and `reuse-offsets`.
"""

from __future__ import annotations

import click

from kbroker.cli.cluster.leaders import elect_leaders
from kbroker.cli.cluster.losses import accept_loss, reuse_offsets
from kbroker.cli.cluster.moves import balance, remove
from kbroker.cli.cluster.status import status
from kbroker.cli.terminal.help_layout import Group


@click.group(commands=[status, balance, remove, elect_leaders, accept_loss, reuse_offsets], cls=Group)
def cluster() -> None:
    """Check cluster health, rebalance, decommission brokers, and elect leaders."""
