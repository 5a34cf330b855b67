"""The side of a leader: positions of followers, their sessions, changes of in-sync sets. Knows no clients."""
