"""The links between the brokers of a cluster: `links.Links` is the entrance. A single broker imports none of it."""
