"""The web console: pages rendered on the server, over `kbroker.client`.

A process of its own and an ordinary client: the broker's ACLs decide what a person sees. Knows nothing inside a broker.
"""
