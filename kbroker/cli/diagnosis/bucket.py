"""The probe of a bucket: each kind of request that a backup and a restore make, on one small object."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress

from kbroker.bucket.store import Bucket, BucketError, Listed, ObjectProtected
from kbroker.cli.diagnosis.findings import Finding, failed, ok, warning

FOLDER = "probes"  # no backup has it
_CONTENT = b"written by kbroker doctor; it may be deleted"
_OTHER_STORE = "use another store, or a later version of this one"


def probe(bucket: Bucket, token: str) -> Iterator[Finding]:
    """Yield a finding for each step, up to the first that fails. `token` makes the object's name nobody else's."""
    name = f"{FOLDER}/{token}"

    def is_deleted() -> bool:
        bucket.delete([name])
        return all(each.name != name for each in bucket.list(FOLDER))

    # check, step, what has passed, what has failed
    steps: list[tuple[str, Callable[[], bool], str, str]] = [
        (
            "bucket create",
            lambda: bucket.create(name, _CONTENT),
            f"{bucket.url}/{name} is stored",
            "its name was taken",
        ),
        (
            "bucket create twice",
            lambda: not bucket.create(name, b"another"),
            "a second object of that name is refused",
            "a second object of that name is taken too: two clusters could overwrite each other's points",
        ),
        (
            "bucket read",
            lambda: bucket.get(name) == _CONTENT and bucket.get(name, 3, 7) == _CONTENT[3:10],
            "the object and a part of it are as written",
            "other bytes were read than written",
        ),
        (
            "bucket list",
            lambda: Listed(name, len(_CONTENT)) in bucket.list(FOLDER),
            "the object is listed",
            "the new object is not listed: a restore could miss the newest point",
        ),
        ("bucket delete", is_deleted, "the object is gone", "the deleted object is still listed"),
    ]
    for number, (check, step, passed, fault) in enumerate(steps):
        try:
            finding = ok(check, passed) if step() else failed(check, fault, _OTHER_STORE)
        except ObjectProtected:
            finding = warning(
                check,
                f"a retention policy or a hold keeps {bucket.url}/{name}",
                "set kbroker.bucket.keep.ms above the policy's period, and delete this object after it",
            )
        except BucketError as error:
            detail, _, cure = str(error).rpartition(": ")
            finding = failed(check, detail or cure, cure if detail else "try again, and see the store's log")
        yield finding
        if finding.status == "failed":
            if number:
                with suppress(BucketError):
                    bucket.delete([name])
            return
