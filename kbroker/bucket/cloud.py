"""`CloudBucket`: Google Cloud Storage, S3 and Azure's blobs, by obstore. The only module that imports that library.

A store now and then leaves one request without a response, and serves its repeat at once. A store under load answers
every request late. So a request has a series of *stall limits*: it is given up after so many seconds without a byte
from the store, and repeated with the next, longer limit. A response that goes on arriving is not interrupted.
The limit also runs while a request is sent, so a large upload has only the longest one, like a batch of deletions.

The library sets limits for a client and not for a request, so each limit has a client, which is made at its first use.
Within one limit the library repeats a request after 429, 5xx, a broken connection and, if it is safe, a stall. Its
pauses grow exponentially, with jitter. Callers try again by themselves after that, and tell the user meanwhile.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import chain, islice
from pathlib import Path
from typing import Any, TypeVar

from kbroker.bucket.cloud_errors import ErrorNames, Operation, is_beyond_end, is_range_ignored, is_stall
from kbroker.bucket.parallel import delete_each
from kbroker.bucket.store import BucketError, BucketRefused, Listed, ObjectMissing
from kbroker.config.bucket_url import BucketUrl
from kbroker.seams import Buffer

T = TypeVar("T")

# The stall limits of a read. A listing, one deletion and a small write take longer, and begin with the second.
STALL_SECONDS = (3.0, 10.0, 60.0)
SMALL_WRITE_BYTES_MAX = 512 << 10
BATCH_OBJECTS = 1000  # one request of S3, and four at a time of Azure
# A response that trickles is given up after this time: 8 MiB need 14 kB/s.
REQUEST_SECONDS = 600
CONNECT_SECONDS = 5
# The library's repeats. Each pause is random, between the least one and three times the one before.
RETRIES = 5
BACKOFF_SECONDS_MIN, BACKOFF_SECONDS_MAX, BACKOFF_FACTOR = 0.5, 5.0, 3
# They end after this share of the stall limit, so that one stall is repeated within it, and after RETRY_SECONDS_MAX.
RETRY_SHARE = 1.9
RETRY_SECONDS_MAX = 20.0

# The variables that the library would read from the process, by scheme, and its names for them.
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
    """A `Bucket` of a cloud, or of another server that speaks S3."""

    def __init__(self, url: BucketUrl, environment: Mapping[str, str] | None = None) -> None:
        self.url = str(url)
        self._url = url
        self._environment = os.environ if environment is None else environment
        self._errors = ErrorNames(url, self._environment)
        self._clients: dict[float, Any] = {}  # by their stall limit

    def put(self, name: str, data: Buffer) -> None:
        """Store an object. It is never sent in parts, which a crash would leave behind."""
        with self._errors_named(Operation.WRITE):
            self._write(name, data, "overwrite")

    def create(self, name: str, data: Buffer) -> bool:
        """Store an object unless the name is taken; tell whether the name holds these bytes."""
        from obstore.exceptions import AlreadyExistsError

        with self._errors_named(Operation.CREATE):
            try:
                self._write(name, data, "create")
                return True
            except AlreadyExistsError as error:
                # Also after the repeat of a stored request, and while another write is under way.
                conflict = self._errors.of_conflict(error, name)
        try:
            return self.get(name) == data
        except ObjectMissing:
            raise conflict from None

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        """Return an object, or a part of it."""
        return bytes(self.get_view(name, at, size))

    def get_view(self, name: str, at: int, size: int | None) -> Buffer:
        """Return the same in the library's buffer. malloc would keep the memory of a copy for each thread."""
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
            # HTTP allows status 200 for a range that covers the object, but the library refuses it.
            return self._read(name, None)[:size]

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        """Yield the objects below a folder. Later pages have the stall limit within which the first has come."""

        def begin(client: Any) -> Iterator[Any]:
            pages = iter(client.list(folder.strip("/") or None, offset=after or None, chunk_size=1000))
            return chain(tuple(islice(pages, 1)), pages)

        with self._errors_named(Operation.LIST):
            for page in self._request(begin, STALL_SECONDS[1:]):
                yield from (Listed(each["path"], each["size"]) for each in page)

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects: in batches on S3 and Azure, and else by parallel requests."""
        for at in range(0, len(names), BATCH_OBJECTS):
            some = names[at : at + BATCH_OBJECTS]
            if len(some) > 1 and self._url.scheme != "gs":
                # The library reports only a batch's first error, so a missing object may hide a refusal.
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
        """Send a request with each stall limit in turn, until it does not stall. Raise the library's error."""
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
            "allow_http": endpoint.startswith("http://") or scheme == "gs",  # a key file may name one
            "timeout": timedelta(seconds=REQUEST_SECONDS),
            "read_timeout": timedelta(seconds=stall_seconds),
            "connect_timeout": timedelta(seconds=CONNECT_SECONDS),
        }
        if scheme == "s3" and endpoint.startswith("https://") and (bundle := given.get("AWS_CA_BUNDLE")):
            options["root_certificate"] = self._authorities_in(bundle)  # the library reads only SSL_CERT_FILE
        retries = {
            "max_retries": RETRIES,
            "retry_timeout": timedelta(seconds=min(RETRY_SHARE * stall_seconds, RETRY_SECONDS_MAX)),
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
        """Raise our error for one of the library. `name` is the object that the request needs, if there is one."""
        try:
            yield
        except BucketError:
            raise
        except Exception as error:  # noqa: BLE001 - likewise; no cause is kept, since its text may hold a key
            raise self._errors.of_request(error, operation, name) from None
