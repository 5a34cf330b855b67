"""The library's errors become sentences. A proxy on loopback gives all responses; all keys are dummies."""

import ssl
import threading
from contextlib import ExitStack, nullcontext
from datetime import UTC, datetime

import pytest
import trustme

from kbroker.bucket import cloud
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.store import (
    BucketError,
    BucketMissing,
    BucketRefused,
    BucketUnavailable,
    Listed,
    ObjectMissing,
    ObjectOffline,
    ObjectProtected,
)
from kbroker.config.bucket_url import parse_bucket_url
from tests.support.cloud_emulators import listing
from tests.support.no_cloud import SECRET
from tests.support.peers import free_ports
from tests.support.store_proxy import TOKEN, Response, StoreProxy, refusal

pytestmark = pytest.mark.slow

SCHEMES = ["s3", "gs", "az"]
REQUESTS = {
    "get": lambda bucket: bucket.get("points/1"),
    "create": lambda bucket: bucket.create("points/1", b"ours"),
    "list": lambda bucket: list(bucket.list()),
    "delete": lambda bucket: bucket.delete(["points/1"]),
}
# The ways to a token: the scheme, whether the token service speaks TLS, and further variables.
IDENTITIES = {
    "Google's metadata server": ("gs", False, {}),
    "Azure's metadata server": ("az", False, {}),
    "Azure's workload identity": (
        "az",
        True,
        {"AZURE_CLIENT_ID": "dummy", "AZURE_TENANT_ID": "dummy", "AZURE_FEDERATED_TOKEN_FILE": "{file}"},
    ),
    "EC2's role": ("s3", False, {}),
    "EKS's pod identity": (
        "s3",
        False,
        {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": "{endpoint}/tokens",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "{file}",
        },
    ),
    "AWS's web identity": ("s3", True, {"AWS_ROLE_ARN": "dummy", "AWS_WEB_IDENTITY_TOKEN_FILE": "{file}"}),
}


def bucket_of(scheme="s3"):
    return open_bucket(parse_bucket_url(f"{scheme}://backups/prod"))


def failure(scheme="s3", request="get"):
    with pytest.raises(BucketError) as raised:
        REQUESTS[request](bucket_of(scheme))
    assert not any(secret in str(raised.value) for secret in (SECRET, TOKEN))
    return raised.type, str(raised.value)


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
def new_proxy(monkeypatch, tmp_path, authority):
    """Start a proxy whose store holds b"stored" under every name. The system trusts only another authority."""

    def start(certificate=None, *, keys=True):
        tls = None
        if certificate is not None:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            certificate.configure_cert(tls)
        proxy = running.enter_context(StoreProxy(lambda _: Response(200, b"stored"), tls))
        proxy.lead_to(monkeypatch, tmp_path, keys=keys)
        return proxy

    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    trustme.CA(organization_name="public").cert_pem.write_to_path(tmp_path / "system.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    monkeypatch.setattr(cloud, "RETRIES", 0)
    with ExitStack() as running:
        yield start


@pytest.fixture
def proxy(new_proxy):
    return new_proxy()


@pytest.fixture(params=IDENTITIES)
def identity(request, new_proxy, authority, monkeypatch, tmp_path):
    """The scheme and the proxy of a process without keys."""
    scheme, has_tls, variables = IDENTITIES[request.param]
    proxy = new_proxy(authority.issue_cert("127.0.0.1") if has_tls else None, keys=False)
    (tmp_path / "token").write_text(TOKEN)
    for name, value in (variables | {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}).items():
        monkeypatch.setenv(name, value.format(file=tmp_path / "token", endpoint=proxy.endpoint))
    return scheme, proxy


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize(
    "response, kind, words",
    [
        (
            refusal(403, "SignatureDoesNotMatch"),
            BucketRefused,
            "access is denied (SignatureDoesNotMatch): check ",
        ),
        (
            refusal(400, "InvalidToken", "a bad token request"),
            BucketRefused,
            'access is denied (InvalidToken, "a bad token request")',
        ),
        (refusal(404, "NoSuchBucket"), BucketMissing, "there is no bucket backups (NoSuchBucket): create it"),
        (refusal(404, "BlobNotFound"), ObjectMissing, "://backups/prod/points/1 is missing"),
        (refusal(403, "InvalidObjectState"), ObjectOffline, "points/1 is in an offline storage class"),
        (refusal(409, "BlobArchived"), ObjectOffline, "offline storage class (BlobArchived): restore it"),
        (
            Response(
                403, b"<Error><Code>InvalidObjectState</Code><StorageClass>GLACIER</StorageClass></Error>"
            ),
            ObjectOffline,
            "offline storage class, GLACIER",
        ),
        (
            refusal(400, "KMS.DisabledException", "key/1 is disabled."),
            BucketRefused,
            'KMS key cannot be used (KMS.DisabledException, "key/1 is disabled."): check that the key',
        ),
        (
            refusal(403, "AccessDenied", "may not perform: kms:Decrypt"),
            BucketRefused,
            "KMS key cannot be used",
        ),
        (refusal(404, "kms:KeyNotFound"), BucketRefused, "KMS key cannot be used (kms:KeyNotFound)"),
        (refusal(403, "KeyVaultEncryptionKeyNotFound"), BucketRefused, "KMS key cannot be used"),
        (refusal(403, "AccessDenied", "role/kms-backups may not"), BucketRefused, "access is denied"),
        (refusal(400, "KMS.ThrottlingException"), BucketUnavailable, "try again later"),
        (
            refusal(403, "AuthorizationFailure", "Isn&apos;t allowed.\nRequestId:1"),
            BucketRefused,
            """(AuthorizationFailure, "Isn't allowed.")""",
        ),
        (
            refusal(403, "AccessDenied", f"{SECRET} Bearer {TOKEN} ASIAIOSFODNN7EXAMPLE sig=abc is wrong"),
            BucketRefused,
            '"*** *** *** *** is wrong"',
        ),
        (
            Response(413, b"<html>too large</html>"),
            BucketRefused,
            "an object is too large (413): configure the store",
        ),
        (refusal(507, "XMinioStorageFull"), BucketRefused, "the store is full (XMinioStorageFull): add"),
        (refusal(403, "QuotaExceeded"), BucketRefused, "the store is full (QuotaExceeded): add"),
        (refusal(404, "NoSuchKey"), ObjectMissing, "://backups/prod/points/1 is missing"),
        (refusal(503, "SlowDown"), BucketUnavailable, "status 503 SlowDown: try again later"),
        (Response(429), BucketUnavailable, "status 429: try again later"),
    ],
)
def test_a_refusal_names_its_cause_and_no_key(proxy, scheme, response, kind, words):
    proxy.faults.append(response)

    raised, text = failure(scheme)

    assert kind is raised
    assert words in text
    [request] = proxy.requests
    assert request.target.replace("%2F", "/").endswith("/backups/prod/points/1")


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("request_name", ["get", "create", "list"])
def test_a_404_of_a_proxy_is_an_outage(proxy, scheme, request_name):
    proxy.faults.append(Response(404, b"404 page not found"))

    raised, text = failure(scheme, request_name)

    assert (BucketUnavailable, True) == (raised, "any proxy" in text)


@pytest.mark.parametrize("status", [400, 403, 404])
def test_a_refused_identity_is_neither_a_missing_bucket_nor_a_missing_object(identity, status):
    scheme, proxy = identity
    proxy.token_fault = Response(status, b"Unable to generate access token")

    for request in REQUESTS:
        kind, text = failure(scheme, request)

        assert BucketRefused is kind
        assert f"the identity was refused with status {status} when it requested a token" in text
        assert '("Unable to generate access token"): check that the' in text
    assert [] == proxy.requests


@pytest.mark.parametrize(
    "fault, words",
    [
        (Response(503), "the token service responded with status 503"),
        (lambda _: None, "no keys or token were found"),
    ],
)
def test_a_token_service_that_is_down_may_come_back(identity, fault, words):
    scheme, proxy = identity
    proxy.token_fault = fault

    kind, text = failure(scheme)

    assert BucketUnavailable is kind
    assert words in text


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_bucket_serves_once_its_identity_is_granted(new_proxy, scheme):
    proxy, bucket = new_proxy(keys=False), bucket_of(scheme)
    proxy.token_fault = Response(404)
    with pytest.raises(BucketRefused):
        bucket.get("points/1")

    proxy.token_fault = None

    assert b"stored" == bucket.get("points/1")
    assert any(TOKEN in value for value in proxy.requests[0].headers.values())


@pytest.mark.parametrize(
    "scheme, variable", [*((each, "SSL_CERT_FILE") for each in SCHEMES), ("s3", "AWS_CA_BUNDLE")]
)
def test_a_private_authority_is_named_and_its_advice_helps(
    new_proxy, authority, monkeypatch, tmp_path, scheme, variable
):
    new_proxy(authority.issue_cert("127.0.0.1"))

    kind, text = failure(scheme)
    monkeypatch.setenv(variable, str(tmp_path / "ca.pem"))

    assert BucketRefused is kind
    assert "the store's certificate is not signed by a trusted CA" in text
    assert variable in text
    assert b"stored" == bucket_of(scheme).get("points/1")


@pytest.mark.parametrize(
    "host, dates, words",
    [
        ("other.test", {}, "is for another host"),
        ("127.0.0.1", {"not_after": datetime(2020, 1, 1, tzinfo=UTC)}, "has expired"),
    ],
)
@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_wrong_certificate_of_a_trusted_authority_is_named(
    new_proxy, authority, monkeypatch, tmp_path, scheme, host, dates, words
):
    new_proxy(authority.issue_cert(host, **dates))
    monkeypatch.setenv("AWS_CA_BUNDLE" if scheme == "s3" else "SSL_CERT_FILE", str(tmp_path / "ca.pem"))

    assert f"the store's certificate {words}" in failure(scheme)[1]


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
@pytest.mark.parametrize(
    "content", [None, "no PEM", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"]
)
def test_a_file_without_an_authority_is_named_by_its_variable(
    new_proxy, authority, monkeypatch, tmp_path, variable, content
):
    new_proxy(authority.issue_cert("127.0.0.1"))
    if content is not None:
        (tmp_path / "wrong.pem").write_text(content)
    monkeypatch.setenv(variable, str(tmp_path / "wrong.pem"))

    kind, text = failure()

    assert BucketRefused is kind
    assert variable in text


def test_an_endpoint_without_tls_is_named(proxy, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoint.replace("http:", "https:"))

    assert "does not speak TLS: begin the endpoint with http://" in failure()[1]


def test_an_endpoint_where_nothing_listens_is_named(proxy, monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")

    with pytest.raises(BucketUnavailable, match=rf"cannot be reached \(Connection refused.*127.0.0.1:{port}"):
        bucket_of().put("a", b"")


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_request_without_a_response_ends_after_its_time(proxy, monkeypatch, scheme):
    monkeypatch.setattr(cloud, "STALL_SECONDS", (0.05, 0.1))
    proxy.store = proxy.hang

    kind, text = failure(scheme)

    assert BucketUnavailable is kind
    assert "cannot be reached (TimedOut" in text


@pytest.mark.parametrize("request_name", REQUESTS)
def test_a_request_that_stalls_is_repeated_with_a_longer_limit(proxy, monkeypatch, request_name):
    def stall_once(request):
        proxy.store = lambda _: listing({}, None)
        proxy.hang(request)

    monkeypatch.setattr(cloud, "STALL_SECONDS", (0.1, 0.2, 50))
    proxy.store = stall_once

    REQUESTS[request_name](bucket_of("gs"))

    assert len(proxy.requests) > 1


def test_a_read_that_makes_progress_outlasts_its_stall_limit(proxy, monkeypatch):
    monkeypatch.setattr(cloud, "STALL_SECONDS", (2.0,))
    proxy.faults.append(Response(200, b"x" * 50, byte_seconds=0.05))

    assert (b"x" * 50, 1) == (bucket_of().get("data/1"), len(proxy.requests))


def test_a_read_that_stalls_within_its_body_is_repeated(proxy, monkeypatch):
    monkeypatch.setattr(cloud, "STALL_SECONDS", (0.2, 50))
    proxy.faults.append(Response(200, b"stored", byte_seconds=50))

    assert b"stored" == bucket_of().get("data/1")
    assert len(proxy.requests) > 1


def test_a_range_from_the_start_is_read_from_a_store_that_responds_with_the_complete_object(proxy):
    assert [b"stored", b"sto"] == [bucket_of().get("data/1", 0, size) for size in (6, 3)]
    with pytest.raises(BucketRefused, match="returned the entire object for a range"):
        bucket_of().get("data/1", 1, 2)


def test_cloud_storage_gets_deletions_in_parallel_and_a_missing_object_is_no_error(proxy):
    def delete_together(request):
        together.wait(30)
        return refusal(404, "NoSuchKey") if request.target.endswith("3") else Response(204)

    together, proxy.store = threading.Barrier(4), delete_together

    bucket_of("gs").delete([f"data/{each}" for each in range(8)])

    assert 8 == len({each.target for each in proxy.requests}) == len(proxy.requests)


def test_a_missing_object_in_a_batch_hides_no_refusal(proxy):
    proxy.faults += [azure_batch("404 The specified blob does not exist.")] * 2
    proxy.store = lambda _: azure_batch("403 This request is not authorized.")

    with pytest.raises(BucketRefused, match="This request is not authorized"):
        bucket_of("az").delete(["data/1", "data/2"])


def test_a_listing_whose_arguments_the_store_rejects_is_a_lasting_refusal(proxy):
    proxy.faults.append(refusal(400, "InvalidArgument", "start-after is not supported"))

    with pytest.raises(BucketRefused, match="start-after is not supported"):
        list(bucket_of().list("points", after="points/1"))


def test_a_short_key_is_hidden_without_changing_other_words_or_the_advice(proxy, monkeypatch):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "t")
    proxy.faults.append(refusal(403, "AccessDenied", "t: protected by object lock"))

    raised, text = failure("s3", "create")

    assert raised is ObjectProtected
    assert '"***: protected by object lock"' in text


def test_a_store_without_conditional_writes_is_named(proxy):
    proxy.faults.append(refusal(501, "NotImplemented", "This header is not implemented"))

    kind, text = failure("s3", "create")

    assert BucketRefused is kind
    assert 'support these conditional writes (NotImplemented, "This header is not implemented")' in text


def test_the_advice_for_a_store_without_batches_deletes_one_by_one(proxy, monkeypatch):
    proxy.faults.append(refusal(501, "NotImplemented"))

    assert "set AWS_DISABLE_BULK_DELETE=true" in failure("s3", "delete")[1]
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
    bucket_of().delete(["data/1"])

    assert ["POST", "DELETE"] == [each.method for each in proxy.requests]


def test_requests_go_through_the_proxy_of_the_environment_unless_their_host_is_excepted(proxy, monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("HTTP_PROXY", proxy.endpoint.replace("//", "//user:password@"))

    assert b"stored" == bucket_of().get("points/1")
    assert "proxy-authorization" in proxy.requests[0].headers
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    assert "HTTP_PROXY and NO_PROXY" in failure()[1]


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_throttled_request_is_repeated(proxy, monkeypatch, scheme):
    monkeypatch.setattr(cloud, "RETRIES", 1)
    proxy.faults.append(Response(429))

    assert b"stored" == bucket_of(scheme).get("points/1")


def page(scheme, name, next_token=None):
    if scheme != "az":
        return listing({name: 1}, next_token)
    properties = (
        "<Last-Modified>Fri, 15 Jan 2027 08:00:00 GMT</Last-Modified>"
        "<Content-Length>1</Content-Length><Content-Type>a/b</Content-Type>"
    )
    blobs = f"<Blobs><Blob><Name>{name}</Name><Properties>{properties}</Properties></Blob></Blobs>"
    marker = f"<NextMarker>{next_token or ''}</NextMarker>"
    return Response(200, f"<EnumerationResults>{blobs}{marker}</EnumerationResults>".encode())


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_listing_has_all_its_pages_or_fails(proxy, scheme):
    first = page(scheme, "prod/points/1", "further")
    proxy.faults += [first, page(scheme, "prod/points/2"), first, refusal(503, "SlowDown")]

    assert [Listed("points/1", 1), Listed("points/2", 1)] == list(bucket_of(scheme).list("points"))
    assert "=further" in proxy.requests[1].target
    assert BucketUnavailable is failure(scheme, "list")[0]


@pytest.mark.slow
@pytest.mark.parametrize("store", ["sorted", "ignores the offset", "unsorted", "never responds"])
def test_a_slow_later_page_resumes_a_sorted_listing_with_the_longer_limit(proxy, monkeypatch, store):
    names = [f"points/{number:04}" for number in range(1002)]
    first = [names[1], names[0], *names[2:1000]] if store == "unsorted" else names[:1000]

    def respond(request):
        if "continuation-token" in request.target or (store == "never responds" and proxy.requests[1:]):
            return proxy.hang(request)
        if "start-after=prod%2Fpoints%2F0999" not in request.target:
            return listing({f"prod/{name}": 1 for name in first}, "further")
        return listing({f"prod/{name}": 1 for name in names[0 if store != "sorted" else 1000 :]}, None)

    monkeypatch.setattr(cloud, "STALL_SECONDS", (0.1, 0.5, 0.6 if store == "never responds" else 50))
    proxy.store, found = respond, []
    is_complete = store in ("sorted", "ignores the offset")

    with nullcontext() if is_complete else pytest.raises(BucketUnavailable):
        found.extend(each.name for each in bucket_of().list("points"))

    assert (names if is_complete else first) == found


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_listing_asks_the_store_to_begin_at_a_name_below_the_prefix(proxy, scheme):
    proxy.faults.append(page(scheme, "prod/points/2"))

    assert [Listed("points/2", 1)] == list(bucket_of(scheme).list("points", after="points/1"))
    parameter = "startFrom" if scheme == "az" else "start-after"
    assert f"{parameter}=prod%2Fpoints%2F1" in proxy.requests[0].target


def azure_batch(status_line):
    part = f"Content-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status_line}\r\nx-ms-version: 1\r\n\r\n"
    return Response(
        202, f"--b\r\n{part}\r\n--b--\r\n".encode(), {"content-type": "multipart/mixed; boundary=b"}
    )


def s3_batch(code, message):
    error = f"<Error><Key>prod/points/1</Key><Code>{code}</Code><Message>{message}</Message></Error>"
    return Response(200, f"<DeleteResult>{error}</DeleteResult>".encode())


@pytest.mark.parametrize(
    "scheme, response, kind",
    [
        ("gs", refusal(403, "RetentionPolicyNotMet"), ObjectProtected),
        ("gs", refusal(403, "AccessDenied"), BucketRefused),
        (
            "az",
            azure_batch("409 This operation is not permitted as the blob is immutable due to a policy."),
            ObjectProtected,
        ),
        ("az", azure_batch("403 This request is not authorized to perform this operation."), BucketRefused),
        ("az", azure_batch("503 The server is busy."), BucketUnavailable),
        (
            "s3",
            s3_batch("AccessDenied", "Access Denied because object protected by object lock."),
            ObjectProtected,
        ),
        ("s3", s3_batch("AccessDenied", "Access Denied"), BucketRefused),
        ("s3", s3_batch("SlowDown", "Please reduce your request rate."), BucketUnavailable),
    ],
)
def test_a_refused_deletion_tells_a_protected_object_from_a_missing_right(proxy, scheme, response, kind):
    proxy.faults.append(response)

    raised, text = failure(scheme, "delete")

    assert kind is raised
    assert "cannot be reached" not in text


def test_the_advice_for_object_lock_adds_the_checksum(proxy, monkeypatch):
    demand = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"
    proxy.faults.append(refusal(400, "InvalidRequest", demand))

    assert "set AWS_CHECKSUM_ALGORITHM=sha256" in failure("s3", "create")[1]
    monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "sha256")
    bucket_of().put("data/1", b"")

    assert [False, True] == ["x-amz-checksum-sha256" in each.headers for each in proxy.requests]


@pytest.mark.parametrize("stored, is_ours", [(b"ours", True), (b"theirs", False)])
def test_a_create_that_is_refused_reads_whose_object_is_there(proxy, stored, is_ours):
    proxy.faults += [refusal(412, "PreconditionFailed"), Response(200, stored)]

    assert is_ours == bucket_of().create("points/1", b"ours")


def test_a_create_that_met_another_write_which_failed_may_be_repeated(proxy):
    proxy.faults += [refusal(409, "ConditionalRequestConflict"), refusal(404, "NoSuchKey")]

    assert BucketUnavailable is failure("s3", "create")[0]


def test_a_large_object_is_one_request(proxy):
    bucket_of().put("data/1", memoryview(bytearray(8 << 20)))

    assert [("PUT", "/backups/prod/data/1")] == [each[:2] for each in proxy.requests]
