"""`kbroker console` as a process, and a plain HTTP client that keeps its cookies."""

from __future__ import annotations

import html
import http.client
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from http.cookies import SimpleCookie
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from tests.support.peers import line_within
from tests.support.waiting import eventually

LIMIT_S = 60
KBROKER = [sys.executable, "-P", "-m", "kbroker"]
# After these times a page goes without a part, or fails. A loaded machine must not decide what a test sees.
PATIENT = {
    "client.preview.deletions:LOOKUP_SECONDS": 15,
    "client.progress.group_status:LOOKUP_SECONDS": 15,
    "console.attention:CHECK_SECONDS": 30,
    "console.app:PAGE_SECONDS_MAX": 40,
    "console.clusters:CONNECT_SECONDS": 15,
    "console.clusters:SHORT_WAIT_SECONDS": 9,
    "console.pages.failed_jobs:WORK_SECONDS_MAX": 30,
    "console.pages.failed_jobs:GROUPS_SECONDS": 20,
    "console.pages.forwarding:WRITE_SECONDS_MAX": 35,
    "console.pages.groups:LAGS_SECONDS": 30,
    "console.pages.groups:ALL_LAGS_SECONDS": 30,
    "console.pages.groups:HOLDS_SECONDS": 20,
    "console.unsent_jobs:WAIT_SECONDS": 20,
}
_WITH_LIMITS = """
from importlib import import_module
from kbroker.__main__ import main

for place, seconds in {limits!r}.items():
    module, name = place.split(":")
    assert hasattr(import_module("kbroker." + module), name), place
    setattr(import_module("kbroker." + module), name, seconds)
main()
"""

_VISIT = """
import sys
from tests.support.console import Visitor

link, path, *login = sys.argv[1:]
visitor = Visitor.with_link(link)
if login:
    visitor.follow(visitor.post("/login", user=login[0], password=login[1]))
print(visitor.get(path).text)
"""


class Running(NamedTuple):
    link: str
    pid: int

    @property
    def origin(self) -> str:
        return self.link.partition("/?")[0]


@contextmanager
def console(
    servers: str | None, *options: str, limits: Mapping[str, float] = PATIENT, **variables: str
) -> Iterator[Running]:
    """Run a console with `limits` in place of its own. It must end well at SIGTERM, without a traceback in its log."""
    port = () if "--port" in options else ("--port", "0")
    program = [sys.executable, "-P", "-c", _WITH_LIMITS.format(limits=limits)] if limits else KBROKER
    command = [*program, "console", *(("-b", servers) if servers else ()), *port, *options]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=os.environ | variables
    ) as process:
        try:
            line = line_within(process, LIMIT_S).decode()
            assert " console at " in line, process.stderr.read().decode()
            yield Running(line.split()[-1], process.pid)
        finally:
            process.terminate()
            try:
                errors = process.communicate(timeout=LIMIT_S)[1].decode()
            finally:
                process.kill()
            sys.stderr.write(errors)
        assert (0, False) == (process.returncode, "Traceback" in errors)


def commit(servers: str, group: str, topic: str, offset: int) -> None:
    """Give a group without members an offset in partition 0."""
    consumer = Consumer({"bootstrap.servers": servers, "group.id": group, "enable.auto.commit": False})
    try:
        consumer.list_topics(topic, LIMIT_S)
        eventually(lambda: _has_coordinator(consumer, topic), "the group has a coordinator")
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
    finally:
        consumer.close()


def _has_coordinator(consumer: Consumer, topic: str) -> bool:
    """Apache Kafka names the first coordinator before that has loaded its partition of `__consumer_offsets`."""
    try:
        consumer.committed([TopicPartition(topic, 0)], LIMIT_S)
    except KafkaException as error:
        if error.args[0].code() != KafkaError.NOT_COORDINATOR:
            raise
        return False
    return True


def visit_command(link: str, path: str, *login: str) -> list[str]:
    """Return a command that opens a link or logs in, and prints a page's words: for a console in another network."""
    root = Path(__file__).parents[2]
    return ["env", f"PYTHONPATH={root}", sys.executable, "-c", _VISIT, link, path, *login]


def run_command_of(page: ConsoleResponse) -> bytes:
    """Run the first command that a page shows in a shell, and return its output."""
    command = html.unescape(re.search(r'class="command">.*?<code>(.*?)</code>', page.body.decode(), re.S)[1])
    environment = os.environ | {"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
    done = subprocess.run(
        command, shell=True, env=environment, check=True, capture_output=True, timeout=LIMIT_S
    )
    return done.stdout


class ConsoleResponse(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        """The words of a page."""
        return " ".join(
            html.unescape(re.sub(r"<[^>]*>", " ", self.body.decode().replace("<wbr>", ""))).split()
        )

    @property
    def offsets(self) -> list[int]:
        return [int(each) for each in re.findall(rb'class="n offset">(\d+)<', self.body)]

    def link(self, label: str) -> str | None:
        found = re.search(rf'href="([^"]*)">[^<]*{label}[^<]*</a>', self.body.decode())
        return found and html.unescape(found[1])

    def pressed(self, label: str, **typed) -> str:
        """Return the URL that a button of the search form leads to, with `typed` in place of the fields' values."""
        form = re.search(r'<form class="controls".*?</form>', self.body.decode(), re.S)[0]
        inputs = re.findall(r'<input(?![^>]*checkbox)[^>]* name="(\w+)" value="([^"]*)"', form)
        lists = re.findall(
            r'<select name="(\w+)"(?:(?!</select>).)*?value="([^"]*)"[^>]* selected', form, re.S
        )
        fields = {name: html.unescape(value) for name, value in inputs + lists}
        action = re.search(rf'formaction="([^"]*)">{label}<', form)[1]
        return f"{action.partition('?')[0]}?{urlencode(fields | typed)}"


def hidden_fields(page: ConsoleResponse) -> dict[str, str]:
    pairs = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.body.decode())
    return {name: html.unescape(value) for name, value in pairs}


def all_steps(visitor: Visitor, page: ConsoleResponse) -> list[ConsoleResponse]:
    """Follow a search to its end, as the page's script does."""
    pages = [page]
    while more := pages[-1].link("Continue searching"):
        pages.append(visitor.get(more))
    return pages


class Visitor:
    """Requests without JavaScript. Follows no redirect by itself."""

    def __init__(self, origin: str, *, tls=None) -> None:
        self._address, self._tls = urlsplit(origin).netloc, tls
        self.cookies: dict[str, str] = {}

    @classmethod
    def with_link(cls, link: str) -> Visitor:
        visitor = cls(link)
        assert 303 == visitor.get(f"/?{urlsplit(link).query}").status
        return visitor

    def get(self, path: str, headers=None, **query) -> ConsoleResponse:
        return self._send("GET", f"{path}?{urlencode(query)}" if query else path, None, headers or {})

    def post(self, path: str, headers=None, /, **fields) -> ConsoleResponse:
        return self._send("POST", path, urlencode(fields), headers or {})

    def submit(self, path: str, headers=None, /, **fields) -> ConsoleResponse:
        """Send a form with the token of this visitor's forms."""
        token = re.search(rb'name="form_token" value="(\w+)"', self.get("/new-topic").body)[1].decode()
        return self.post(path, headers, form_token=token, **fields)

    def follow(self, response: ConsoleResponse) -> ConsoleResponse:
        assert 303 == response.status, response.text
        return self.get(response.headers["location"])

    def _send(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> ConsoleResponse:
        if self._tls is None:
            connection = http.client.HTTPConnection(self._address, timeout=LIMIT_S)
        else:
            connection = http.client.HTTPSConnection(self._address, timeout=LIMIT_S, context=self._tls)
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        with closing(connection):
            connection.request(method, path, body, {"Cookie": cookies, **headers})
            response = connection.getresponse()
            for line in response.headers.get_all("set-cookie", []):
                self.cookies |= {name: each.value for name, each in SimpleCookie(line).items()}
            return ConsoleResponse(response.status, response.headers, response.read())
