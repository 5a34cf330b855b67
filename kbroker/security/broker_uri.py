"""The URI in subjectAltName that marks a certificate as a broker's. Pure."""

from __future__ import annotations

from collections.abc import Collection

# Admits the holder to the cluster: under any node id, or under the one that follows a colon.
BROKER_URI = "urn:kbroker:broker"


def admits(uris: Collection[str], node_id: int) -> bool:
    """Tell whether a certificate's URIs admit its holder as this broker."""
    return BROKER_URI in uris or f"{BROKER_URI}:{node_id}" in uris


def uri_with_id(uris: Collection[str]) -> str | None:
    """Return the first URI that binds a certificate to one node id."""
    return next((uri for uri in uris if uri.startswith(f"{BROKER_URI}:")), None)
