"""A shared console in a browser over HTTPS, with its own certificate and behind HAProxy."""

import json
import socket
import subprocess
from contextlib import contextmanager

import pytest
import trustme
from playwright.sync_api import expect

from kbroker.testing import Broker
from tests.support.acls import PASSWORD
from tests.support.clients import require
from tests.support.console import console
from tests.support.peers import free_ports
from tests.support.waiting import eventually

HAPROXY = """
global
    maxconn 100
    nbthread 1
defaults
    mode http
    option forwardfor
    timeout connect 60s
    timeout client 60s
    timeout server 60s
listen console
    bind 127.0.0.1:{port} ssl crt {pem} alpn h2,http/1.1
    http-request set-header X-Forwarded-Proto https
    server console 127.0.0.1:{console_port}
"""


@pytest.fixture(scope="module")
def servers():
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": f"anne={PASSWORD}",
    }
    with Broker(options) as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def certificate():
    return trustme.CA().issue_cert("localhost")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def haproxy(folder, certificate, port, console_port):
    pem, config = folder / "proxy.pem", folder / "haproxy.cfg"
    certificate.private_key_and_cert_chain_pem.write_to_path(pem)
    config.write_text(HAPROXY.format(port=port, pem=pem, console_port=console_port))
    with subprocess.Popen([require("haproxy", "apt-get install haproxy"), "-db", "-f", config]) as process:
        try:
            eventually(lambda: is_listening(port), "the proxy listens")
            yield
        finally:
            process.terminate()


def use_the_console(open_page, link, topic):
    """Log in, change something, follow a live tail, download and log out. No request may leave the link's origin."""
    page = open_page(link, ignore_https_errors=True)
    page.goto("/new-topic")
    page.get_by_label("Name").fill("anne")
    page.get_by_label("Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    page.locator("[name=topic]").fill(topic)
    with page.expect_navigation():
        page.keyboard.press("Enter")
    page.goto(f"/topics/{topic}?live=1")

    other = page.context.new_page()
    other.goto(f"/topics/{topic}/produce")
    other.get_by_role("textbox", name="Value", exact=True).fill("over TLS")
    other.get_by_role("button", name="Send the record").click()
    page.bring_to_front()

    expect(page.locator(".value")).to_have_text("over TLS")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert "over TLS" == json.loads(download.value.path().read_bytes())["value"]
    assert {(True, True)} == {(each["secure"], each["httpOnly"]) for each in page.context.cookies()}
    page.goto("/topics/")  # a redirect to the path without the slash would have to keep the scheme
    page.goto("/topics")
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password")).to_be_visible()


@pytest.mark.long
def test_the_console_works_behind_a_tls_proxy(open_page, servers, certificate, tmp_path):
    port, console_port = free_ports(2)
    url = f"https://localhost:{port}"
    with (
        console(servers, "--port", str(console_port), "--behind-proxy", "--url", url),
        haproxy(tmp_path, certificate, port, console_port),
    ):
        use_the_console(open_page, f"{url}/", "proxied")


def test_the_console_works_with_its_own_certificate_and_key(open_page, servers, certificate, tmp_path):
    [port], chain, key = free_ports(1), tmp_path / "chain.pem", tmp_path / "key.pem"
    certificate.cert_chain_pems[0].write_to_path(chain)
    certificate.private_key_pem.write_to_path(key)
    url = f"https://localhost:{port}"
    files = ("--https-cert", str(chain), "--https-key", str(key))
    with console(servers, "--port", str(port), "--url", url, *files) as running:
        use_the_console(open_page, running.link, "direct")
