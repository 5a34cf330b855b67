"""The side of a follower: one fetcher for each leader, and what is done with its answers. Knows no clients."""
