"""The restore of a cluster from a bucket, as a part of a broker's start. `restoring` is its door, and loads the rest."""
