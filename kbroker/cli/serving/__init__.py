"""The parts of `kbroker start` that concern the process and its host."""
