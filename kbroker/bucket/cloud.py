"""`CloudBucket`: Google Cloud Storage, S3 and Azure's blobs, by obstore. The only module that imports that library."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from typing import Any

from kbroker.bucket.cloud_errors import ErrorNames, is_beyond_end
from kbroker.bucket.store import BucketError, BucketRefused, BucketUnavailable, Listed, ObjectMissing
from kbroker.config.bucket_url import BucketUrl
from kbroker.seams import Buffer

# One request moves up to 8 MiB, and fails if it takes longer than this.
REQUEST_SECONDS = 60
CONNECT_SECONDS = 5
# The library would go on for three minutes. Callers try again by themselves, and tell the user meanwhile.
RETRIES = 3
RETRY_SECONDS = 10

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

    def put(self, name: str, data: Buffer) -> None:
        """Store an object. It is never sent in parts, which a crash would leave behind."""
        with self._errors_named():
            self._store.put(name, data, use_multipart=False)

    def create(self, name: str, data: Buffer) -> bool:
        """Store an object unless the name is taken; tell whether the name holds these bytes."""
        from obstore.exceptions import AlreadyExistsError

        with self._errors_named():
            try:
                self._store.put(name, data, mode="create", use_multipart=False)
                return True
            except AlreadyExistsError:
                pass  # also after the library's second try of a stored request, and while another write is under way
        try:
            return self.get(name) == data
        except ObjectMissing:
            raise BucketUnavailable(f"{self.url}/{name} is being written by another request") from None

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        """Return an object, or a part of it."""
        return bytes(self.get_view(name, at, size))

    def get_view(self, name: str, at: int, size: int | None) -> Buffer:
        """Return the same in the library's buffer. malloc would keep the memory of a copy for each thread."""
        if size == 0:
            return b""
        part = (at, at + size) if size else {"offset": at} if at else None
        with self._errors_named(name):
            try:
                return memoryview(self._store.get(name, options={"range": part} if part else None).bytes())
            except Exception as error:
                if is_beyond_end(error):
                    return b""
                raise

    def list(self, folder: str = "") -> Iterator[Listed]:
        """Yield the objects below a folder."""
        with self._errors_named():
            for page in self._store.list(folder.strip("/") or None, chunk_size=1000):
                yield from (Listed(each["path"], each["size"]) for each in page)

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects."""
        if len(names) > 1 and self._url.scheme == "s3":  # a thousand by one request; S3 ignores the missing
            with self._errors_named():
                return self._store.delete(list(names))  # type: ignore[no-any-return]
        for name in names:
            try:
                with self._errors_named(name):
                    self._store.delete(name)
            except ObjectMissing:
                continue

    @cached_property
    def _store(self) -> Any:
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
            "connect_timeout": timedelta(seconds=CONNECT_SECONDS),
        }
        if scheme == "s3" and endpoint.startswith("https://") and (bundle := given.get("AWS_CA_BUNDLE")):
            options["root_certificate"] = self._authorities_in(bundle)  # the library reads only SSL_CERT_FILE
        try:
            return kind(
                bucket,
                prefix=prefix or None,
                config=config,
                client_options=options,
                retry_config={"max_retries": RETRIES, "retry_timeout": timedelta(seconds=RETRY_SECONDS)},
            )
        except Exception as error:  # noqa: BLE001 - the library has no common class for its errors
            raise self._errors.of_opening(error) from None

    def _authorities_in(self, path: str) -> bytes:
        try:
            pem = Path(path).read_bytes()
            why = "" if b"-----BEGIN CERTIFICATE-----" in pem else "holds no certificate"
        except OSError as error:
            why = f"cannot be read ({error.strerror})"
        if why:
            raise BucketRefused(f"{self.url}: AWS_CA_BUNDLE={path} {why}: name the authority's PEM file")
        return pem

    @contextmanager
    def _errors_named(self, name: str = "") -> Iterator[None]:
        """Raise our error for one of the library. `name` is the object that the request needs, if there is one."""
        try:
            yield
        except BucketError:
            raise
        except Exception as error:  # noqa: BLE001 - likewise; no cause is kept, since its text may hold a key
            raise self._errors.of_request(error, name) from None
