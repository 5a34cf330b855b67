"""`kbroker backup restore`: reads one topic from a bucket, and sends its batches to the leaders of a running cluster."""
