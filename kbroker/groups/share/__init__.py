"""Share groups (KIP-932): their members and assignments. Locks and start offsets belong to `kbroker.share`."""
