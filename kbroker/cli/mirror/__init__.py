"""`kbroker mirror`: its options, its two connections and its output. `kbroker.mirror` does the work."""
