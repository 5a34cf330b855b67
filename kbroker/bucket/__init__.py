"""The backup to a bucket, and the restore from it. A broker without a bucket imports none of it."""
