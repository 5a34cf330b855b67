"""Turn the errors of the clouds' library into ours, each with its cause and its fix. Pure: knows their texts only.

A request needs a token first, and the library reports the failure of either in the same way. So the steps of a
request are looked at in their order: the handshake, the token, the store's answer.

A refusal quotes the store's own code and message, since they say more than any advice. Nothing else of its response is
quoted, because S3 repeats the signed request there. The fix follows the last colon of the text.
"""

from __future__ import annotations

import html
import re
from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from kbroker.bucket.store import (
    IS_OFFLINE,
    BucketError,
    BucketMissing,
    BucketRefused,
    BucketUnavailable,
    ObjectMissing,
    ObjectOffline,
    ObjectProtected,
)
from kbroker.config.bucket_url import BucketUrl

DETAIL_LENGTH_MAX = 300  # of the library's words in a message
MESSAGE_LENGTH_MAX = 400  # of the store's words; Amazon's name two ARNs before their reason
# A shorter key, as test servers have, may be a part of ordinary words. It is hidden only where it stands alone.
DISTINCT_SECRET_LENGTH_MIN = 8

_KEYS_FROM = {
    "s3": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the machine's role",
    "gs": "GOOGLE_APPLICATION_CREDENTIALS, or the pod's Workload Identity",
    "az": "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY, or the machine's identity",
}
_IDENTITY_FIXES = {
    "s3": (
        "check that the role exists, and that this machine or the pod's service account is allowed to "
        "assume it"
    ),
    "gs": (
        "check that the Google service account exists, and that Workload Identity binds the pod's service "
        "account to it"
    ),
    "az": "check that the identity specified by AZURE_CLIENT_ID exists, and that it is assigned to this "
    "machine or pod",
}
_KMS_RIGHTS = {
    "s3": "the brokers' role has kms:GenerateDataKey and kms:Decrypt on the key",
    "gs": (
        "the project's Cloud Storage service agent has roles/cloudkms.cryptoKeyEncrypterDecrypter on the key"
    ),
    "az": (
        "the storage account's identity has the Get, Wrap Key and Unwrap Key permissions on the key in Key "
        "Vault"
    ),
}
_OFFLINE_CODES = ("InvalidObjectState", "BlobArchived", "BlobBeingRehydrated")
# These codes ask for patience, whatever their status.
_BUSY_CODES = ("SlowDown", "InternalError", "ServiceUnavailable", "RequestTimeout", "ThrottlingException")
# Ceph's and MinIO's codes for a bucket at its quota. A full disk has status 507.
_FULL_CODES = ("QuotaExceeded", "XMinioAdminBucketQuotaExceeded")
_AUTHORITIES_FROM = {"s3": "AWS_CA_BUNDLE or SSL_CERT_FILE", "gs": "SSL_CERT_FILE", "az": "SSL_CERT_FILE"}
# By the beginning of the reason that rustls gives.
_CERTIFICATE_FAULTS = {
    "NotValidForName": "is for another host: use the certificate's host name in the endpoint",
    "Expired": "has expired: renew it, or correct this machine's clock",
    "NotValidYet": "is not valid yet: correct this machine's clock",
    "CaUsedAsEndEntity": "is a CA certificate: use a server certificate with CA:FALSE",
}

_SECRET_VARIABLE = re.compile(r"(AWS|GOOGLE|AZURE)_\w*(KEY|KEY_ID|SECRET|TOKEN)")
_CODE = re.compile(r"[\w.:-]{1,80}")
_STATUS = re.compile(r"status code: (\d{3})")
# S3 and Azure delete in batches, whose response has a result for each object: S3 a code, Azure a status.
_RESULT_IN_BATCH = re.compile(r"request failed for key \S{1,1100}: (.{0,2000})\(code: ([\w.:-]{1,80})\)")
_PROTECTED = re.compile(
    r"RetentionPolicyNotMet|ObjectUnderActiveHold|BlobImmutable|ObjectLocked|blob is immutable|by object lock"
    r"|WORM protected"
)
_KMS_CODE = re.compile(r"kms|KeyVault", re.IGNORECASE)
_KMS_MESSAGE = re.compile(r"\bkms:|\bKMS\b|[Kk]ey [Vv]ault")  # not a bucket or a role with such letters
_CONDITION = re.compile(r"if-none-match|if-generation-match|conditional", re.IGNORECASE)
_CONNECTING = re.compile(r"\bConnect\b")
# Credentials that a store or a token service may repeat, and that need not be in the environment.
_CREDENTIAL = re.compile(
    r"(?i:\b(?:bearer|sharedkey) |(?:signature|credential|sig|token)=)[^\s,'\"]+"
    r"|\b(?:A[KS]IA[A-Z0-9]{12}|ya29\.|eyJ)[\w.=-]*|[A-Za-z0-9+/=]{40,}"
)
_QUERY_OR_LOGIN = re.compile(r"\?\S+|(?<=://)[^/\s]+@")  # of a URL: either may hold a token
_REASON = re.compile(r'message: "([^"]+)"|(TimedOut)|"((?=[^"]*lookup)[^"]*)"')
_CERTIFICATE = re.compile(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)")
_TOKEN_STEP = re.compile(r"token (request|response|file)")
# The library does not mark the token requests of S3: those of EC2, of ECS, and of STS, whose address it hides.
_AWS_TOKEN_STEP = re.compile(
    r"://[^/]+/latest/(api/token|meta-data/iam/)|://169\.254\.170\.2/|POST REDACTED|AssumeRoleWithWebIdentity"
)


class Operation(Enum):
    """The kind of a request, as a message names it."""

    READ = "reads"
    LIST = "listings"
    WRITE = "writes"
    CREATE = "conditional writes"
    DELETE = "deletions"


class _Response(NamedTuple):
    """A store's refusal. Any part may be empty."""

    status: str
    code: str
    message: str  # without credentials

    @property
    def words(self) -> str:
        """The code, or else the status, and the message."""
        return ", ".join(filter(None, (self.code or self.status, self.message and f'"{self.message}"')))

    @property
    def with_status(self) -> str:
        """The status, the code and the message."""
        if self.status and self.code:
            return f"status {self.status} {self.words}"
        return f"status {self.words}" if self.status else self.words

    @property
    def is_busy(self) -> bool:
        """Whether the same request may succeed later."""
        if self.status in ("408", "429") or self.code.endswith(_BUSY_CODES):
            return True
        return self.status.startswith("5") and self.status != "501"


def is_beyond_end(error: Exception) -> bool:
    """Tell whether a read has failed since the object ends before its range. Some stores leave that to the library."""
    return _found(_STATUS, str(error)) == "416" or "Wanted range starting at" in str(error)


def is_range_ignored(error: Exception) -> bool:
    """Tell whether a store has sent the complete object for a range."""
    return "non-partial response" in str(error)


def is_stall(error: Exception) -> bool:
    """Tell whether a request has run out of time, but not for lack of a connection."""
    text = str(error)
    return "TimedOut" in text and not _STATUS.search(text) and not _CONNECTING.search(text)


class ErrorNames:
    """Our errors for one bucket. No text holds a key of the environment."""

    def __init__(self, url: BucketUrl, environment: Mapping[str, str]) -> None:
        self._url = url
        self._environment = environment

    def of_opening(self, error: Exception) -> BucketError:
        """Return the error for settings that the library has refused before any request."""
        text, scheme = str(error), self._url.scheme
        if "certificate" in text.lower():
            return BucketRefused(
                f"{self._url}: no CA certificates can be read: specify a PEM file in "
                f"{_AUTHORITIES_FROM[scheme]}, or install the system's certificates"
            )
        return BucketRefused(
            f"{self._url} cannot be opened ({self._detail(text)}): check {_KEYS_FROM[scheme]}"
        )

    def of_request(self, error: Exception, operation: Operation, name: str) -> BucketError:
        """Return the error for a failed request. `name` is the object that had to exist, if there is one."""
        text = str(error)
        response = self._response_in(text)
        if not response.status and (failure := self._of_handshake(text)):
            return failure
        if self._is_of_token(text):
            return self._of_token(text, response)
        if isinstance(error, FileNotFoundError) and not response.status:  # a result in a batch
            response = _Response("404", response.code or "BlobNotFound", "")
        if response.code in _OFFLINE_CODES:
            return self._offline(text, response, name)
        if response.code or response.status:  # S3 may send an error with status 200
            return self._of_response(response, operation, name)
        if is_range_ignored(error):
            return BucketRefused(
                f"{self._url}: the store returned the entire object for a range request: configure any proxy "
                "to forward the Range header, or use another store"
            )
        if "redirect without" in text:
            return self._other_region()
        return BucketUnavailable(
            f"{self._url} cannot be reached ({self._detail(text)}): check the network and the endpoint"
            + (", and HTTPS_PROXY, HTTP_PROXY and NO_PROXY" if self._has_proxy else "")
        )

    def of_conflict(self, error: Exception, name: str) -> BucketError:
        """Return the error for a conditional write that was refused, although no object has its name."""
        words = self._response_in(str(error)).words
        return BucketUnavailable(
            f"{self._url}/{name} was rejected as already existing, but cannot be found "
            f"({words or 'status 412'}): try again, since another request may be writing it"
        )

    @property
    def _has_proxy(self) -> bool:
        names = ("https_proxy", "http_proxy", "all_proxy")
        return any(value and name.lower() in names for name, value in self._environment.items())

    def _response_in(self, text: str) -> _Response:
        text = text.partition("\n\nDebug source:")[0]
        status, code = _found(_STATUS, text), _element(text, "Code")
        if not (status or code):
            if (result := _RESULT_IN_BATCH.search(text)) is None:
                return _Response("", "", "")
            status, code = (result[2], "") if result[2].isdigit() else ("", result[2])
            return _Response(status, "BlobNotFound" if status == "404" else code, self._quoted(result[1]))
        if "<" in (body := text.partition("status code:")[2].partition(":")[2]) or not status:
            # Azure adds lines with the request's id and time. Google has the reason in `Details`.
            lines = (_element(text, each).partition("\n")[0] for each in ("Message", "Details"))
            body = html.unescape(" ".join(lines))
        return _Response(status, code if _CODE.fullmatch(code) else "", self._quoted(body))

    def _quoted(self, message: str) -> str:
        """Return a message as one printable line, without what may be a credential."""
        message = " ".join(_CREDENTIAL.sub("***", self._without_secrets(message)).split())
        return "".join(filter(str.isprintable, message[:MESSAGE_LENGTH_MAX]))

    def _of_handshake(self, text: str) -> BucketError | None:
        if "InvalidContentType" in text:
            return BucketRefused(
                f"{self._url}: the server does not speak TLS: begin the endpoint with http://"
            )
        if not (reason := _found(_CERTIFICATE, text)):
            return None
        fault = next(
            (words for start, words in _CERTIFICATE_FAULTS.items() if reason.startswith(start)),
            f"is not signed by a trusted CA ({reason}): specify the CA's PEM file in "
            f"{_AUTHORITIES_FROM[self._url.scheme]}",
        )
        server = "token service" if self._is_of_token(text) else "store"
        return BucketRefused(f"{self._url}: the {server}'s certificate {fault}")

    def _is_of_token(self, text: str) -> bool:
        request = text.partition("\n")[0].partition("status code:")[0]  # the store's own words do not count
        if _TOKEN_STEP.search(request):
            return True
        pod_identity = self._environment.get("AWS_CONTAINER_CREDENTIALS_FULL_URI")
        return self._url.scheme == "s3" and bool(
            _AWS_TOKEN_STEP.search(request) or (pod_identity and f"GET {pod_identity}" in request)
        )

    def _of_token(self, text: str, response: _Response) -> BucketError:
        url, scheme, status = self._url, self._url.scheme, response.status
        if not status:
            return BucketUnavailable(
                f"{url}: no keys or token were found ({self._detail(text)}): check {_KEYS_FROM[scheme]}"
            )
        if response.is_busy:
            return BucketUnavailable(
                f"{url}: the token service responded with {response.with_status}: try again later"
            )
        words = response._replace(status="").words
        return BucketRefused(
            f"{url}: the identity was refused with status {status} when it requested a "
            f"token{words and f' ({words})'}: {_IDENTITY_FIXES[scheme]}"
        )

    def _offline(self, text: str, response: _Response, name: str) -> BucketError:
        kind = self._quoted(_element(text, "AccessTier") or _element(text, "StorageClass"))
        return ObjectOffline(
            f"{self._url}/{name} {IS_OFFLINE}{kind and f', {kind}'} ({response.words}): restore it to an "
            "online class with the cloud provider's tool, and make sure that no lifecycle rule archives "
            "objects under the prefix"
        )

    def _of_response(self, response: _Response, operation: Operation, name: str) -> BucketError:
        url, (status, code, message), words = self._url, response, response.words
        if code in ("NoSuchBucket", "ContainerNotFound"):
            return BucketMissing(
                f"{url}: there is no bucket {url.bucket} ({words}): create it, or correct the URL"
            )
        if code in ("NoSuchKey", "BlobNotFound") and name:
            return ObjectMissing(f"{url}/{name} is missing")
        if status == "507" or (code in _FULL_CODES and not response.is_busy):
            return BucketRefused(
                f"{url}: the store is full ({words}): add space or raise the quota, but do not delete "
                "objects under the prefix"
            )
        if response.is_busy:
            return BucketUnavailable(
                f"{url}: the store responded with {response.with_status}: try again later"
            )
        if _PROTECTED.search(f"{code} {message}"):
            # A sweep adds its own fix.
            fix = "" if operation is Operation.DELETE else ": remove the protection, or wait until it expires"
            return ObjectProtected(
                f"{url}: a retention policy, a hold or a lock protects an object ({words}){fix}"
            )
        if code in ("PermanentRedirect", "AuthorizationHeaderMalformed"):
            return self._other_region(words)
        if (refusal := self._lasting_refusal(response, operation)) is not None:
            return BucketRefused(f"{url}: {refusal[0]} ({words}): {refusal[1]}")
        if status == "404":  # as from a proxy whose store is down
            what = response.with_status if code else f"{response.with_status} without an error code"
            return BucketUnavailable(
                f"{url}: {what} is not an object store response: check the endpoint, and any proxy in front of it"
            )
        return BucketUnavailable(
            f"{url}: the store responded with {response.with_status}: check the endpoint, and see the store's log"
        )

    def _lasting_refusal(self, response: _Response, operation: Operation) -> tuple[str, str] | None:
        """Return the cause and the fix of a refusal that a repeat would meet again."""
        scheme, (status, code, message) = self._url.scheme, response
        if _KMS_CODE.search(code) or _KMS_MESSAGE.search(message):
            fix = f"check that the key exists and is enabled, and that {_KMS_RIGHTS[scheme]}"
            return "the bucket's KMS key cannot be used", fix
        if code == "RequestTimeTooSkewed":
            return "this machine's clock differs too much from the store's", "correct the system clock"
        if code == "InvalidRequest" and "Object Lock" in message:
            return "Object Lock requires checksums", "set AWS_CHECKSUM_ALGORITHM=sha256"
        if status in ("401", "403") or code in ("AccessDenied", "ExpiredToken", "InvalidToken"):
            fix = f"check {_KEYS_FROM[scheme]}, and make sure that the credentials can list, read, write and delete objects"
            return "access is denied", fix
        if status == "407":
            return (
                "the proxy requires authentication",
                "add the credentials to the URL in HTTPS_PROXY or HTTP_PROXY",
            )
        if status == "413" or code == "EntityTooLarge":
            return "an object is too large", "configure the store and any proxy to accept requests of 16 MiB"
        if status == "400" and operation is Operation.LIST:  # not every store can begin at a name
            return (
                "the store rejected a request to list objects",
                "check the endpoint, and see the store's log",
            )
        is_conditional = operation is Operation.CREATE
        if (
            status in ("405", "501")
            or code == "NotImplemented"
            or (is_conditional and _CONDITION.search(message))
        ):
            fix = "use another store, or a later version of this one"
            if is_conditional:
                fix = (
                    "kbroker needs conditional writes to keep two clusters from overwriting each other's "
                    f"restore points, so {fix}"
                )
            elif operation is Operation.DELETE and scheme == "s3":
                fix = f"set AWS_DISABLE_BULK_DELETE=true, or {fix}"
            return f"the store does not support these {operation.value}", fix
        return None

    def _other_region(self, words: str = "") -> BucketError:
        return BucketRefused(
            f"{self._url}: the bucket is in another region{words and f' ({words})'}: set AWS_REGION"
        )

    def _detail(self, text: str) -> str:
        """Return the library's first line and its deepest reason, without what may be a key."""
        detail = text.partition("\n")[0]
        if reason := _REASON.search(text):
            detail = f"{' '.join(reason[reason.lastindex or 0].split())}; {detail}"
        return self._without_secrets(detail)[:DETAIL_LENGTH_MAX]

    def _without_secrets(self, text: str) -> str:
        for name, value in self._environment.items():
            if (secret := value.strip()) and _SECRET_VARIABLE.fullmatch(name):
                pattern = re.escape(secret)
                if len(secret) < DISTINCT_SECRET_LENGTH_MIN:
                    pattern = f"(?<![A-Za-z]){pattern}(?![A-Za-z])"
                text = re.sub(pattern, "***", text)
        return _QUERY_OR_LOGIN.sub("", text)


def _element(text: str, name: str) -> str:
    """Return the content of the first XML element of a name; an empty text if there is none."""
    content, end, _ = text.partition(f"<{name}>")[2].partition(f"</{name}>")
    return content.strip() if end else ""


def _found(pattern: re.Pattern[str], text: str) -> str:
    match = pattern.search(text)
    return match[1] if match else ""
