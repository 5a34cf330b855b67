"""What the texts tell people to type does what they say: certificates, first lines of clients, tests. Links lead on."""

from __future__ import annotations

import os
import re
import selectors
import ssl
import subprocess
import sys

import pytest

from kbroker.config import Settings
from kbroker.security.certificates import der_of
from kbroker.testing import Broker
from tests.support import clients
from tests.support.anchors import anchors
from tests.support.peers import ROOT
from tests.support.shown_commands import PAGES, assert_one_test_passes, blocks
from tests.support.tls import build_server_context, shake_hands, strict

CLIENTS = (ROOT / "docs/clients.md").read_text()
CERTIFICATES = (ROOT / "docs/certificates.md").read_text()
LIMIT_S = 60


def follow(recipe, folder):
    """Type the block's lines into a shell, up to the one that starts a broker."""
    clients.require("openssl", "apt-get install openssl")
    typed = re.sub(r"^\$ ", "", recipe.partition("$ kbroker start")[0], flags=re.MULTILINE)
    subprocess.run(["sh", "-ec", typed], cwd=folder, check=True, capture_output=True, timeout=LIMIT_S)


def recipe_with(text):
    (found,) = [block for block in blocks(CERTIFICATES, "With openssl", "console") if text in block]
    return found


def test_the_certificate_of_a_broker_alone_is_accepted_by_strict_clients(tmp_path):
    follow(recipe_with("cert.pem > broker.pem"), tmp_path)
    options = {
        "listeners": "SSL://localhost:9093",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": f"{tmp_path}/broker.pem",
    }
    server = build_server_context(Settings.load(options).tls("SSL"))

    seen = shake_hands(server, strict(ssl.create_default_context(cafile=tmp_path / "cert.pem")))

    assert ("localhost", None) == seen


@pytest.mark.slow
def test_certificates_of_both_sides_are_accepted_by_strict_clients_and_a_strict_broker(tmp_path):
    """RFC 5280: an authority says what its key is for. OpenSSL's `req -x509` does not by itself."""
    follow(recipe_with("our authority"), tmp_path)
    (properties,) = [
        block for block in blocks(CERTIFICATES, "Mutual TLS", "properties") if "listeners=" in block
    ]
    (tmp_path / "server.properties").write_text(properties.replace("/etc/kbroker", str(tmp_path)))
    server = build_server_context(Settings.load(tmp_path / "server.properties").tls("SSL"))
    client = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    client.load_cert_chain(tmp_path / "client.pem")

    seen = shake_hands(strict(server), strict(client))

    assert ("broker", "client") == seen


@pytest.mark.slow
def test_the_recipe_signs_no_name_that_a_request_asks_for(tmp_path):
    asking = "/CN=$name -addext subjectAltName=URI:urn:kbroker:broker"
    follow(recipe_with("our authority").replace("/CN=$name", asking), tmp_path)

    request, certificate = (der_of((tmp_path / name).read_text()) for name in ("client.csr", "client.crt"))

    assert (True, False) == (b"urn:kbroker" in request, b"urn:kbroker" in certificate)


@pytest.mark.slow
@pytest.mark.parametrize(
    "code", blocks(CLIENTS, "Quick start", "python"), ids=["kafka-python", "confluent", "aiokafka"]
)
def test_first_lines_of_a_client_print_what_they_have_sent(code):
    with Broker() as broker:
        code = code.replace("localhost:9092", broker.bootstrap_servers)
        program = subprocess.Popen([sys.executable, "-u", "-c", code], stdout=subprocess.PIPE)
        try:
            with selectors.DefaultSelector() as selector:
                selector.register(program.stdout, selectors.EVENT_READ)
                assert selector.select(LIMIT_S), "nothing was printed"
            assert b"hello\n" == program.stdout.readline()
        finally:
            program.kill()
            program.communicate(timeout=LIMIT_S)


@pytest.mark.slow
@pytest.mark.parametrize("text", ["README.md", "docs/testing.md", "docs/faults.md"])
def test_the_first_test_of_a_text_passes_in_a_folder_of_its_own(text, tmp_path):
    test = re.findall(r"^```python\n(.*?)^```$", (ROOT / text).read_text(), re.DOTALL | re.MULTILINE)[0]
    (tmp_path / "test_first.py").write_text(test)
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "KBROKER_"))}

    assert_one_test_passes(tmp_path / "test_first.py", env, LIMIT_S)


@pytest.mark.parametrize("text", PAGES, ids=lambda path: path.relative_to(ROOT).as_posix())
def test_links_within_the_project_lead_to_what_is_there(text):
    for link in re.findall(r"\]\(([^)\s]+)\)", text.read_text()):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = (text.parent / path) if path else text
        assert target.exists(), link
        assert not anchor or anchor in anchors(target.read_text()), link


def test_no_message_or_page_advises_to_install_kbroker_by_its_name():
    """Nothing is published, so the name on PyPI may be a stranger's."""
    by_name = re.compile(r"(pipx?|uv tool) install( -\S+)* ['\"`]?kbroker\b(?![-/.]| @ )")

    assert [] == [
        path for path in (*PAGES, *ROOT.glob("kbroker/**/*.py")) if by_name.search(path.read_text())
    ]
