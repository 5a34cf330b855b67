"""Browses and filters a topic's records, for the console and for `kbroker consume`.

- `browsing` pages through a topic and searches across its partitions, in bounded memory.
- `record_filters` decides whether a record matches a text, key, header or JMESPath filter.
- `verdicts` explains why a filter could not be evaluated on a record.
- `long_integers` decides whether bytes that resemble a schema id are 64-bit integers.
- `time_ranges` selects records by their timestamps, and finds where a range of times ends.
- `text_matching` finds a text in records as they are displayed.
- `batch_filter` applies the filters to the batches that a consumer receives.
"""
