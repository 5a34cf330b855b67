"""Starts a broker in the container image, which is compatible with apache/kafka and confluentinc/cp-kafka.

The scripts in docker/root call `start`, and no other part of kbroker imports this package.

- `start` is the container's main process, which loads the settings and runs the broker.
- `options` computes the broker's options from environment variables, a mounted file and the image's defaults.
- `quorum` translates the options of a KRaft node into kbroker's cluster options.
- `foreign` finds ignored variables that would drop a security setting or lose records.
- `mounts` parses the container's mounts.
- `first_apply` runs `kbroker apply` on the files in KBROKER_APPLY once the broker is serving.
"""
