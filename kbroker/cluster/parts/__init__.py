"""The parts of `ClusterState`. Each owns its fields, its commands and its fields of the snapshot.

A part reads the others through `StateView`. It changes only those that its constructor is given, by their methods.
"""
