"""`kbroker registry` as a process, a plain client of its API, and small schemas."""

from __future__ import annotations

import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
from base64 import b64encode
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from tests.support.peers import line_within

LIMIT_S = 60
KBROKER = [sys.executable, "-P", "-m", "kbroker"]


def record(*fields: str | dict, name: str = "Order") -> str:
    """Return an Avro record. A field that is only a name is an int without a default."""
    listed = [{"name": each, "type": "int"} if isinstance(each, str) else each for each in fields]
    return json.dumps({"type": "record", "name": name, "fields": listed}, separators=(",", ":"))


def optional(name: str) -> dict:
    return {"name": name, "type": "int", "default": 0}


class RegistryResponse(NamedTuple):
    status: int
    body: Any
    headers: http.client.HTTPMessage


class Api:
    """Sends each request on a connection of its own."""

    def __init__(self, url: str, *, login: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        self.url, self._tls = url, tls
        self._headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        if login is not None:
            self._headers["Authorization"] = f"Basic {b64encode(login.encode()).decode()}"

    def send(self, method: str, path: str, body: Any = None, headers: dict | None = None) -> RegistryResponse:
        address = urlsplit(self.url).netloc
        if self._tls is None:
            connection = http.client.HTTPConnection(address, timeout=LIMIT_S)
        else:
            connection = http.client.HTTPSConnection(address, timeout=LIMIT_S, context=self._tls)
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        with closing(connection):
            connection.request(method, path, data, self._headers | (headers or {}))
            response = connection.getresponse()
            text = response.read().decode()
        is_json = text and "json" in response.headers["content-type"] and not path.endswith("/schema")
        return RegistryResponse(response.status, json.loads(text) if is_json else text, response.headers)

    def ok(self, method: str, path: str, body: Any = None) -> Any:
        response = self.send(method, path, body)
        assert 200 == response.status, response.body
        return response.body

    def get(self, path: str) -> Any:
        return self.ok("GET", path)

    def refusal(
        self, method: str, path: str, body: Any = None, headers: dict | None = None
    ) -> tuple[int, str]:
        """Return the code and the message of a request that must fail, in the form that clients expect."""
        response = self.send(method, path, body, headers)
        assert 200 != response.status, response.body
        assert ["error_code", "message"] == list(response.body)
        assert str(response.body["error_code"])[:3] == str(response.status)
        return response.body["error_code"], response.body["message"]

    def code(self, method: str, path: str, body: Any = None, headers: dict | None = None) -> int:
        return self.refusal(method, path, body, headers)[0]

    def register(self, subject: str, schema: str, **fields: Any) -> int:
        return self.ok("POST", f"/subjects/{quote(subject, safe='')}/versions", {"schema": schema, **fields})[
            "id"
        ]

    def purge(self, subject: str) -> None:
        self.ok("DELETE", f"/subjects/{subject}")
        self.ok("DELETE", f"/subjects/{subject}?permanent=true")

    def metric(self, name: str) -> int:
        lines = self.get("/metrics").splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"kbroker_registry_{name} "))


class RegistryProcess:
    """A running `kbroker registry`. At the end of a `with` block it must end well at SIGTERM, without a traceback."""

    def __init__(self, servers: str, *options: str, **variables: str) -> None:
        self._command = [*KBROKER, "registry", "-b", servers, *options]
        self._variables = os.environ | variables
        self._log = tempfile.TemporaryFile("a+")  # noqa: SIM115 - closed by __exit__
        self.url = ""

    def start(self) -> RegistryProcess:
        """Start the process, on the port that it had before."""
        port = str(urlsplit(self.url).port or 0)
        self.process = subprocess.Popen(
            [*self._command, "--port", port], stdout=subprocess.PIPE, stderr=self._log, env=self._variables
        )
        try:
            line = line_within(self.process, LIMIT_S).decode()
            assert " registry at " in line, self.log()
        except BaseException:
            self.kill()
            raise
        self.url = line.split()[-1].replace("0.0.0.0", "localhost")
        self.api = Api(self.url)
        return self

    def kill(self) -> None:
        with self.process:
            self.process.kill()

    def log(self) -> str:
        self._log.seek(0)
        return self._log.read()

    __enter__ = start

    def __exit__(self, kind: type | None, *_: object) -> None:
        with self._log:
            try:
                self.process.terminate()
                self.process.wait(LIMIT_S)
            finally:
                self.kill()
                log = self.log()
                sys.stderr.write(log)
        assert kind or (0, False) == (self.process.returncode, "Traceback" in log)


def failed_start(servers: str, *options: str) -> str:
    """Return the error of a registry that must not start."""
    command = [*KBROKER, "registry", "-b", servers, "--port", "0", *options]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert (True, False) == (ended.returncode in (1, 2), "Traceback" in ended.stderr), ended.stderr
    return ended.stderr
