"""No TLS client of ours sends anything to a server that has a trusted certificate for another host.

Three clients have their tests elsewhere: the schema registry's in tests/client/test_registry_client.py, the bucket's in
tests/bucket/test_cloud.py, and a broker's in tests/peers/test_tls.py. Brokers check each other's id instead of a host name.
"""

import asyncio
import re
import runpy
import socketserver
import ssl
import threading
from contextlib import aclosing, suppress
from types import SimpleNamespace

import pytest
import trustme
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.cli.diagnosis.services import check_console
from kbroker.client import connection
from kbroker.client.connection import Address
from kbroker.client.errors import ClientError
from kbroker.client.sasl import credentials_of
from kbroker.client.schemas.settings import Endpoint
from kbroker.client.settings import ClientSettings
from kbroker.config.client_files import ClientAccess, Login, client_texts
from kbroker.config.sasl import KeySource
from kbroker.config.tls import TlsOptions
from kbroker.console.clusters import Clusters
from kbroker.errors import ProtocolError, StartError
from kbroker.observe import logs
from kbroker.registry.server import serving
from kbroker.registry.site import Site
from kbroker.security.sasl.jwks import read_keys
from kbroker.testing import Broker
from kbroker.testing.applying import cluster_at
from kbroker.testing.client_thread import operations_for
from kbroker.testing.user import client_config_for
from kbroker.tracing.export import SpanExport
from kbroker.web.listening import listen
from tests.support.peers import ROOT
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
AUTHORITY = trustme.CA()
LOGIN = Login("SCRAM-SHA-512", "anne", "password")


class Server(socketserver.ThreadingTCPServer):
    """Notes each attempted handshake and the first bytes after it, and then rejects the request."""

    def __init__(self, host):
        super().__init__((HOST, 0), None)
        self.tls, self.attempts, self.received = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), [], []
        AUTHORITY.issue_cert(host).configure_cert(self.tls)

    def finish_request(self, request, client_address):
        request.settimeout(60)
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) as secured:
            self.received += filter(None, [secured.recv(1 << 16)])
            secured.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        self.attempts.append(client_address)


def properties_of(at):
    path = at.folder / "client.properties"
    path.write_text(client_texts(at.access)["client.properties"])
    return str(path)


def command_with_flags(at):
    CliRunner().invoke(main, ["topic", "list", "-b", at.servers, "--ca", at.ca])


def command_with_generated_file(at):
    CliRunner().invoke(main, ["topic", "list", "--command-config", properties_of(at)])


def mirror_source(at):
    at.monkeypatch.setattr(logs, "_outlet", logs.to_logging)  # the command redirects the log
    with Broker() as target:
        CliRunner().invoke(
            main, ["mirror", "copy", "--from", properties_of(at), "-b", target.bootstrap_servers]
        )


async def forwarded_connection(at):
    await connection.connect(at.address, at.settings.context(), via=at.address._replace(host="localhost"))


async def console(at):
    await Clusters(at.settings).is_reached()


async def registry(at):
    with listen(HOST, 0, "the registry") as listener:
        async with serving(Site(), at.settings, listener):
            pass


async def doctor_for_a_console(at):
    async for _ in check_console(Endpoint(True, *at.address, ""), at.settings, {}):
        pass


def signing_keys(at):
    read_keys(KeySource(at.url, 1, 1, 1, TlsOptions.of_client(at.settings.ssl_options)))


def token_request(at):
    properties = {
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": at.url,
        "sasl.oauthbearer.client.id": "app",
        "sasl.oauthbearer.client.secret": "secret",
        "https.ca.location": at.ca,
    }
    credentials_of(properties).tokens.get()


def tracing(at):
    for variable in "OTEL_EXPORTER_OTLP_CERTIFICATE", "REQUESTS_CA_BUNDLE":
        at.monkeypatch.setenv(variable, at.ca)
    export = SpanExport(at.url, 0)
    export.tracer.start_span("request").end()
    finishing = threading.Thread(target=export.finish)
    finishing.start()
    eventually(lambda: at.server.attempts)
    export.give_up()  # or it retries for ten seconds
    finishing.join()


def chart_script(at):
    at.monkeypatch.setenv("KUBERNETES_SERVICE_HOST", HOST)
    at.monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(at.address.port))
    (at.folder / "token").write_text("token")
    script = at.folder / "kube.py"
    script.write_text(
        (ROOT / "helm/kbroker/scripts/kube.py").read_text().replace("/mnt/account", str(at.folder))
    )
    kube = runpy.run_path(str(script))
    with suppress(kube["Failure"]):
        kube["request"]("nodes")


async def fixture_methods(at):
    target = {"brokers": [(0, at.address)], "login": [at.ca, LOGIN.mechanism, LOGIN.user, LOGIN.password]}
    async with aclosing(operations_for(target).client) as client:
        await client.contact()


async def fixture_apply(at):
    async with aclosing(cluster_at(at.servers, at.access)) as cluster:
        await cluster.contact()


async def fixture_config_for_aiokafka(at):
    await connection.connect(at.address, client_config_for("aiokafka", lambda: at.access)["ssl_context"])


CLIENTS = [
    command_with_flags,
    command_with_generated_file,
    mirror_source,
    forwarded_connection,
    console,
    registry,
    doctor_for_a_console,
    signing_keys,
    token_request,
    tracing,
    chart_script,
    fixture_methods,
    fixture_apply,
    fixture_config_for_aiokafka,
]


@pytest.mark.parametrize("client", CLIENTS, ids=lambda client: client.__name__)
@pytest.mark.parametrize("host", [HOST, "localhost"], ids=["right host", "wrong host"])
def test_a_client_sends_its_request_only_to_the_host_that_the_certificate_names(
    tmp_path, monkeypatch, client, host
):
    AUTHORITY.cert_pem.write_to_path(ca := str(tmp_path / "ca.crt"))
    with Server(host) as server:
        address = Address(*server.server_address)
        trust = {"ssl.truststore.type": "PEM", "ssl.truststore.location": ca}
        at = SimpleNamespace(
            server=server,
            address=address,
            servers=str(address),
            url=f"https://{address}",
            ca=ca,
            settings=ClientSettings((address,), tls=True, ssl_options=trust),
            access=ClientAccess([str(address)], LOGIN, tls=True, ca_file=ca),
            folder=tmp_path,
            monkeypatch=monkeypatch,
        )
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with suppress(ClientError, OSError, ProtocolError, StartError):
                if (coroutine := client(at)) is not None:
                    asyncio.run(coroutine)
        finally:
            server.shutdown()

    assert (True, host == HOST) == (bool(server.attempts), bool(server.received))


def test_the_generated_files_of_other_clients_leave_the_host_check_on():
    texts = client_texts(ClientAccess([f"{HOST}:1"], LOGIN, tls=True, ca_file="ca.crt"))

    assert "ssl.endpoint.identification.algorithm=https\n" in texts["kcat.conf"]
    assert "ssl_check_hostname" not in texts["kafka-python.json"]


def test_every_module_that_creates_a_tls_context_or_turns_the_host_check_off_is_known():
    pattern = re.compile(r"SSLContext\(|create_default_context|client_context\(|check_hostname =")
    sources = [path for folder in ("kbroker", "helm") for path in (ROOT / folder).rglob("*.py")]

    assert {
        "helm/kbroker/scripts/kube.py",
        "kbroker/client/settings.py",
        "kbroker/security/sasl/provider_http.py",
        "kbroker/security/tls.py",
        "kbroker/security/tls_trials.py",  # handshakes in memory
        "kbroker/security/watched_tls.py",  # connections between brokers
        "kbroker/testing/applying.py",
        "kbroker/testing/cluster_operations.py",
        "kbroker/testing/user.py",
    } == {str(path.relative_to(ROOT)) for path in sources if pattern.search(path.read_text())}, (
        "add it to CLIENTS"
    )
