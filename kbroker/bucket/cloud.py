"""`CloudBucket`: access to Google Cloud Storage, S3 and Azure Blob Storage. Only this module imports obstore.

An object store occasionally never responds to one request, but serves its retry immediately. An overloaded store
instead responds late to every request. To handle both cases, a request is tried with a series of increasing *stall
limits*. A stall limit is the number of seconds without a received byte after which the attempt is abandoned. The limit
also runs while the request is being sent, so large uploads and batch deletions use only the longest one.

obstore sets timeouts per client, not per request, so each stall limit has its own client, created on first use. Within
one limit, obstore retries a request after status 429 or 5xx, after a broken connection and, if that is safe, after a
stall. Its backoff is exponential, with jitter. After that, the callers report the error and retry themselves.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

from kbroker.bucket.cloud_errors import ErrorNames, Operation, is_beyond_end, is_range_ignored, is_stall
from kbroker.bucket.parallel import delete_each
from kbroker.bucket.store import BucketError, BucketRefused, Listed, ObjectMissing
from kbroker.config.bucket_url import BucketUrl
from kbroker.seams import Buffer

T = TypeVar("T")

# The read timeout of the first, second and third attempt of a request, that is, the longest wait for the next byte.
# Listings, single deletions and small writes start with the second value, and large writes and batch deletions use only
# the last.
STALL_SECONDS = (3.0, 10.0, 60.0)
SMALL_WRITE_BYTES_MAX = 512 << 10
# The number of objects in one batch deletion. S3 needs one request for a batch, and Azure needs four.
BATCH_OBJECTS = 1000
# The total timeout of a request, which ends a very slow response. Reading 8 MiB within it requires 14 kB/s.
REQUEST_SECONDS = 600
CONNECT_SECONDS = 5
# The maximum number of times that obstore retries a request. Each backoff is random, between BACKOFF_SECONDS_MIN and
# BACKOFF_FACTOR times the previous backoff.
RETRIES = 5
BACKOFF_SECONDS_MIN, BACKOFF_SECONDS_MAX, BACKOFF_FACTOR = 0.5, 5.0, 3
# obstore stops retrying a request after RETRY_FACTOR times the read timeout, or after RETRY_SECONDS_MAX if that is
# shorter. A factor just below 2 allows one retry after a timeout.
RETRY_FACTOR = 1.9
RETRY_SECONDS_MAX = 20.0

# For each URL scheme, the environment variables that obstore would read itself, mapped to its config keys.
_VARIABLES = {
    "s3": {
        "AWS_ACCESS_KEY_ID": "access_key_id",
        "AWS_SECRET_ACCESS_KEY": "secret_access_key",
        "AWS_SESSION_TOKEN": "session_token",
        "AWS_DEFAULT_REGION": "region",
        "AWS_REGION": "region",
        "AWS_ENDPOINT": "endpoint",
        "AWS_ENDPOINT_URL": "endpoint",
        "AWS_ENDPOINT_URL_S3": "endpoint",
    },
    "gs": {"GOOGLE_SERVICE_ACCOUNT_KEY": "service_account_key"},
    "az": {
        "AZURE_STORAGE_ACCOUNT_NAME": "account_name",
        "AZURE_STORAGE_ACCOUNT_KEY": "account_key",
        "AZURE_STORAGE_ENDPOINT": "endpoint",
    },
}


class CloudBucket:
    """A `Bucket` in a cloud object store, or on another S3-compatible server."""

    def __init__(self, url: BucketUrl, environment: Mapping[str, str] | None = None) -> None:
        self.url = str(url)
        self._url = url
        self._environment = os.environ if environment is None else environment
        self._errors = ErrorNames(url, self._environment)
        self._clients: dict[float, Any] = {}  # obstore clients, keyed by their read timeout in seconds

    def put(self, name: str, data: Buffer) -> None:
        """Store an object. Multipart uploads are never used, because a crash would leave their parts in the bucket."""
        with self._errors_named(Operation.WRITE):
            self._write(name, data, "overwrite")

    def create(self, name: str, data: Buffer) -> bool:
        """Store an object unless its name already exists. Return whether the stored object equals `data`."""
        from obstore.exceptions import AlreadyExistsError

        with self._errors_named(Operation.CREATE):
            try:
                self._write(name, data, "create")
                return True
            except AlreadyExistsError as error:
                # An "already exists" error may be caused by this write's own first attempt, or by a write that is still
                # in progress. So read the object below to compare it with `data`, and raise the error only if the object
                # is missing.
                conflict = self._errors.of_conflict(error, name)
        try:
            return self.get(name) == data
        except ObjectMissing:
            raise conflict from None

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        """Return an object, or a part of it."""
        return bytes(self.get_view(name, at, size))

    def get_view(self, name: str, at: int, size: int | None) -> Buffer:
        """Return an object, or a part of it, in obstore's own buffer.

        This avoids a copy. A copy would waste memory, because malloc retains freed memory separately for each thread.
        """
        if size == 0:
            return b""
        with self._errors_named(Operation.READ, name):
            try:
                return self._read(name, (at, at + size) if size else {"offset": at} if at else None)
            except Exception as error:
                if is_beyond_end(error):
                    return b""
                if at or not is_range_ignored(error):
                    raise
            # HTTP allows status 200 for a range that covers the entire object, but obstore rejects such a response.
            # Read the object again without a range.
            return self._read(name, None)[:size]

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        """Yield the objects below a folder.

        obstore cannot repeat a single page with another client. After a stall, the listing therefore resumes after its last
        name, with the longer read timeout. That could skip objects in a store that lists them unsorted, so it then fails.
        """
        limits, last, is_sorted = STALL_SECONDS[1:], "", True
        with self._errors_named(Operation.LIST):
            for seconds in limits:
                client, resumed = self._client(seconds), last
                try:
                    pages = client.list(
                        folder.strip("/") or None, offset=max(after, last) or None, chunk_size=1000
                    )
                    for each in chain.from_iterable(pages):
                        if (name := each["path"]) > resumed:  # a store may ignore the offset
                            is_sorted, last = is_sorted and name > last, name
                            yield Listed(name, each["size"])
                    return
                except Exception as error:
                    if seconds == limits[-1] or not (is_sorted and is_stall(error)):
                        raise

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, in batches on S3 and Azure, and with parallel requests on Google Cloud Storage."""
        for at in range(0, len(names), BATCH_OBJECTS):
            some = names[at : at + BATCH_OBJECTS]
            if len(some) > 1 and self._url.scheme != "gs":
                # If the batch fails on a missing object, fall through and delete the objects individually. obstore
                # reports only a batch's first error, so the missing object may hide a denied deletion.
                with suppress(ObjectMissing):
                    self._delete(some, STALL_SECONDS[-1:])
                    continue
            delete_each(self._delete_one, some)

    def _write(self, name: str, data: Buffer, mode: str) -> None:
        limits = STALL_SECONDS[1:] if len(data) <= SMALL_WRITE_BYTES_MAX else STALL_SECONDS[-1:]
        self._request(lambda client: client.put(name, data, mode=mode, use_multipart=False), limits)

    def _read(self, name: str, part: object) -> memoryview:
        options = {"range": part} if part else None
        return memoryview(
            self._request(lambda client: client.get(name, options=options).bytes(), STALL_SECONDS)
        )

    def _delete_one(self, name: str) -> None:
        with suppress(ObjectMissing):
            self._delete([name], STALL_SECONDS[1:])

    def _delete(self, names: Sequence[str], limits: Sequence[float]) -> None:
        with self._errors_named(Operation.DELETE, names[0]):
            self._request(lambda client: client.delete([*names]), limits)

    def _request(self, send: Callable[[Any], T], limits: Sequence[float]) -> T:
        """Call `send` with each read timeout in `limits`, until an attempt does not time out. Raises obstore's errors."""
        for seconds in limits[:-1]:
            try:
                return send(self._client(seconds))
            except Exception as error:
                if not is_stall(error):
                    raise
        return send(self._client(limits[-1]))

    def _client(self, stall_seconds: float) -> Any:
        if stall_seconds not in self._clients:
            self._clients.setdefault(stall_seconds, self._new_client(stall_seconds))
        return self._clients[stall_seconds]

    def _new_client(self, stall_seconds: float) -> Any:
        from obstore import store

        scheme, bucket, prefix = self._url
        given = self._environment
        config = {key: given[name].strip() for name, key in _VARIABLES[scheme].items() if given.get(name)}
        endpoint = config.get("endpoint", "https://")
        if not re.match(r"https?://", endpoint):
            raise BucketRefused(
                f"{self.url}: the endpoint in the environment must begin with https:// or http://"
            )
        kind: Any = {"s3": store.S3Store, "gs": store.GCSStore, "az": store.AzureStore}[scheme]
        options: dict[str, object] = {
            # Allow HTTP for Google Cloud Storage, because its key file may specify an http:// endpoint.
            "allow_http": endpoint.startswith("http://") or scheme == "gs",
            "timeout": timedelta(seconds=REQUEST_SECONDS),
            "read_timeout": timedelta(seconds=stall_seconds),
            "connect_timeout": timedelta(seconds=CONNECT_SECONDS),
        }
        if scheme == "s3" and endpoint.startswith("https://") and (bundle := given.get("AWS_CA_BUNDLE")):
            # AWS_CA_BUNDLE must be passed explicitly, because obstore itself reads only SSL_CERT_FILE.
            options["root_certificate"] = self._authorities_in(bundle)
        retries = {
            "max_retries": RETRIES,
            "retry_timeout": timedelta(seconds=min(RETRY_FACTOR * stall_seconds, RETRY_SECONDS_MAX)),
            "backoff": {
                "init_backoff": timedelta(seconds=BACKOFF_SECONDS_MIN),
                "max_backoff": timedelta(seconds=BACKOFF_SECONDS_MAX),
                "base": BACKOFF_FACTOR,
            },
        }
        try:
            return kind(
                bucket, prefix=prefix or None, config=config, client_options=options, retry_config=retries
            )
        except Exception as error:  # noqa: BLE001 - the library has no common class for its errors
            raise self._errors.of_opening(error) from None

    def _authorities_in(self, path: str) -> bytes:
        try:
            pem = Path(path).read_bytes()
            why = "" if b"-----BEGIN CERTIFICATE-----" in pem else "contains no certificate"
        except OSError as error:
            why = f"cannot be read ({error.strerror})"
        if why:
            raise BucketRefused(f"{self.url}: AWS_CA_BUNDLE={path} {why}: set it to the CA's PEM file")
        return pem

    @contextmanager
    def _errors_named(self, operation: Operation, name: str = "") -> Iterator[None]:
        """Convert obstore's exceptions to BucketError. `name` is the object that must exist for the request, if any.

        The original exception is not kept as the cause, because its text may contain a secret.
        """
        try:
            yield
        except BucketError:
            raise
        except Exception as error:  # noqa: BLE001 - obstore has no common class for its errors
            raise self._errors.of_request(error, operation, name) from None
