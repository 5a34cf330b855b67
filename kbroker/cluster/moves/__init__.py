"""Moves of replicas that the controller makes: to rebuild those of a gone broker, to empty a broker, and to balance.
It also spreads replicas that had to share a rack.

The cluster's state holds only intents and the moves under way. Each round plans anew, so a new controller just goes on.
`mover` and `usage` have timers and links; all else is pure. Knows nothing of how records are copied.
"""
