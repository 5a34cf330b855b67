"""`Overlaps`: warns of the former prefixes whose deletion would take the present one too.

Some tools delete all objects whose names begin with their argument, so `prod` takes `prod-2`. Any tool takes `prod/new`.
Clusters on such prefixes exist, so nothing is refused. The operator deletes a former prefix after its copy has ended,
so the warning must outlast that. The cluster's state keeps the prefixes that it has left, and the source of its restore.
It forgets the one from before a recovery, which each broker therefore remembers until it stops.
"""

from __future__ import annotations

from kbroker.cluster.state import ClusterState
from kbroker.config.bucket_url import BucketUrl, parse_bucket_url
from kbroker.observe import logs

logger = logs.get_logger("backup")


class Overlaps:
    """The warnings of the broker whose `kbroker.bucket.url` is `url`."""

    def __init__(self, url: str, state: ClusterState) -> None:
        self._own, self._state = parse_bucket_url(url), state
        self._warnings: dict[str, str] = {}  # by each URL that the state has named; empty for a harmless one

    def check(self) -> list[str]:
        """Return the warnings, and log the new ones. Sends no request to the bucket."""
        state, progress = self._state, self._state.backup
        source = "" if state.restored is None else state.restored.url
        for url in (
            progress.url,
            source,
            *state.former_urls,
            *progress.closed,
            *(each.url for each in progress.left),
        ):
            if url and url not in self._warnings:
                warning = self._warnings[url] = _warning(self._own, parse_bucket_url(url))
                if warning:
                    logger.warning("a former prefix overlaps this broker's", why=warning)
        return list(filter(None, self._warnings.values()))


def _warning(own: BucketUrl, former: BucketUrl) -> str:
    if own == former or not own.begins_with(former):
        return ""
    if own.overlaps(former):
        return (
            f"{own} is inside the former prefix {former}. Do not delete the former prefix, because that "
            "would also delete the current backup"
        )
    return (
        f"{own} begins with the name of the former prefix {former}, so some tools would delete both "
        "together. Keep the former prefix until `kbroker backup now` and then `kbroker backup verify "
        f"{own}` have succeeded. Also make sure that no other cluster reads it. To delete only the "
        f"former prefix, specify {former}/ with the trailing slash"
    )
