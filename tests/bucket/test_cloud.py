"""The library's errors become sentences. A server on loopback gives the answers; all keys are dummies."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from kbroker.bucket import cloud
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.store import BucketError, BucketRefused, BucketUnavailable, ObjectMissing
from kbroker.config.bucket_url import parse_bucket_url
from tests.support.peers import free_ports

SECRET = base64.b64encode(b"dummy-secret").decode()
SCHEMES = ["s3", "gs", "az"]


class Store(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.command, self.path))
        status, body = self.server.answers.pop(0)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Fri, 15 Jan 2027 08:00:00 GMT")
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_GET

    def log_message(self, *_):
        pass


def error(status, code):
    return status, f"<Error><Code>{code}</Code><StringToSign>{SECRET}</StringToSign></Error>".encode()


def bucket_at(port, scheme="s3"):
    endpoint = f"http://127.0.0.1:{port}"
    account = {"gcs_base_url": endpoint, "disable_oauth": True}
    account |= dict.fromkeys(("client_email", "private_key", "private_key_id"), "")
    environment = {
        "AWS_ACCESS_KEY_ID": "dummy-id",
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_ENDPOINT_URL": endpoint,
        "AZURE_STORAGE_ACCOUNT_NAME": "dummy",
        "AZURE_STORAGE_ACCOUNT_KEY": SECRET,
        "AZURE_STORAGE_ENDPOINT": endpoint,
        "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account),
    }
    return open_bucket(parse_bucket_url(f"{scheme}://backups/prod"), environment)


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(cloud, "RETRIES", 0)
    with ThreadingHTTPServer(("127.0.0.1", 0), Store) as server:
        server.requests, server.answers = [], []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize(
    "answer, kind, words",
    [
        (
            error(403, "SignatureDoesNotMatch"),
            BucketRefused,
            "access is denied (SignatureDoesNotMatch): check ",
        ),
        (error(404, "NoSuchBucket"), BucketRefused, "there is no bucket backups: create it"),
        (error(404, "NoSuchKey"), ObjectMissing, "://backups/prod/points/1 is missing"),
        (error(503, "SlowDown"), BucketUnavailable, "status 503 SlowDown"),
    ],
)
def test_a_refusal_names_its_cause_and_no_key(store, scheme, answer, kind, words):
    store.answers = [answer]

    with pytest.raises(BucketError) as raised:
        bucket_at(store.server_port, scheme).get("points/1")

    assert kind is raised.type
    assert words in str(raised.value)
    assert SECRET not in str(raised.value)
    assert [("GET", "/backups/prod/points/1")] == [
        (verb, path.replace("%2F", "/")) for verb, path in store.requests
    ]


def test_an_endpoint_where_nothing_listens_is_named(store):
    [port] = free_ports(1)

    with pytest.raises(BucketUnavailable, match=rf"cannot be reached \(Connection refused.*127.0.0.1:{port}"):
        bucket_at(port).put("a", b"")


@pytest.mark.parametrize("stored, is_ours", [(b"ours", True), (b"theirs", False)])
def test_a_create_that_is_refused_reads_whose_object_is_there(store, stored, is_ours):
    store.answers = [error(412, "PreconditionFailed"), (200, stored)]

    assert is_ours == bucket_at(store.server_port).create("points/1", b"ours")


def test_a_create_that_met_another_write_which_failed_may_be_repeated(store):
    store.answers = [error(409, "ConditionalRequestConflict"), error(404, "NoSuchKey")]

    with pytest.raises(BucketUnavailable):
        bucket_at(store.server_port).create("points/1", b"ours")


def test_a_large_object_is_one_request(store):
    store.answers = [(200, b"")]

    bucket_at(store.server_port).put("data/1", memoryview(bytearray(8 << 20)))

    assert [("PUT", "/backups/prod/data/1")] == store.requests
