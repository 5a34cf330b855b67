"""`kbroker certs`, judged by strict handshakes with the files that it writes."""

from __future__ import annotations

import ssl
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kbroker.cli.setup.store import create_authority
from kbroker.config import Settings
from kbroker.errors import StartError
from tests.support.tls import build_server_context, shake_hands, strict

pytestmark = pytest.mark.slow


@pytest.fixture
def certs(cli, tmp_path, monkeypatch):
    """Run `kbroker certs` in a folder with an authority, a broker and the client alice."""
    monkeypatch.chdir(tmp_path)

    def run(*words, **options):
        return cli("certs", *words, **options)

    run("authority")
    run("broker", "LocalHost.,10.0.0.7", "[::1]", "*.kafka.example")
    run("client", "alice")
    return run


def handshake(client="certs/alice.pem", server="certs/broker.pem", trusted="certs/ca.pem"):
    options = {
        "listeners": "SSL://localhost:9093",
        "ssl.client.auth": "required",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": server,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": trusted,
    }
    asking = strict(ssl.create_default_context(cafile="certs/ca.pem"))
    asking.load_cert_chain(client)
    return shake_hands(strict(build_server_context(Settings.load(options).tls("SSL"))), asking)


def contents():
    return {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def copy(source, target):
    Path(target).write_bytes(Path(source).read_bytes())
    return target


def test_strict_peers_accept_the_certificates(certs):
    assert ("broker", "alice") == handshake()
    assert ("broker", "broker") == handshake(client="certs/broker.pem")


def test_only_the_owner_can_read_keys(certs):
    keys = {
        name: Path(name).stat().st_mode & 0o777 for name, data in contents().items() if b"PRIVATE" in data
    }

    assert dict.fromkeys(["certs/ca.key", "certs/broker.pem", "certs/alice.pem"], 0o600) == keys


def test_a_client_that_is_named_as_a_host_cannot_pose_as_a_broker(certs):
    certs("client", "localhost")

    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        handshake(server="certs/localhost.pem")


def test_show_lists_kinds_and_hosts(certs):
    rows = certs("show").rows

    assert ["certs/alice.pem", "client", "CN=alice", "-"] == rows[0][:4]
    assert ["broker", "CN=broker", "localhost,10.0.0.7,::1,*.kafka.example"] == rows[1][1:4]
    assert ("authority", "valid") == (rows[2][1], rows[2][-1])


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (["authority"], 1, "certs/ca.key already exists"),
        (["client", "alice"], 1, "Replace it with --force"),
        (["broker", "localhost"], 1, "Replace it with --force"),
        (["client", "CA", "--force"], 2, "Choose another"),
        (["client", "broker-1"], 2, "Choose another"),
        (["client", "../alice"], 2, "is not a valid name"),
        (["client", "bob", "--dir", "elsewhere"], 1, "kbroker certs authority"),
        (["broker", "kafka:9092"], 2, "omit the scheme and port"),
        (["broker", "10.0.0.256"], 2, "not a valid host name or IP address"),
        (["broker", "0.0.0.0"], 2, "a wildcard address"),
        (["renew", "broker", "alcie"], 1, "did you mean alice?"),
        (["revoke", "ca"], 1, "has issued no certificate for ca"),
        (["show", "certs/ca.key"], 1, "does not contain a valid PEM or DER certificate"),
    ],
)
def test_a_refused_command_names_the_cause_and_changes_no_file(certs, words, code, said):
    before = contents()

    assert said in certs(*words, code=code).err
    assert before == contents()


def test_a_renewal_keeps_names_and_file_mode_and_changes_the_key(certs):
    keystore = Path("certs/broker.pem")
    keystore.chmod(0o640)
    before, key = certs("show", keystore).rows[0], keystore.read_text().partition("END")[0]

    certs("renew")

    assert before[:4] == certs("show", keystore).rows[0][:4]
    assert key not in keystore.read_text()
    assert 0o640 == keystore.stat().st_mode & 0o777
    assert ("broker", "alice") == handshake()


def test_within_renews_only_certificates_that_are_due(certs):
    certs("client", "bob", "--days", 10)

    (line,) = certs("renew", "--within", 30, "--days", 90).out.splitlines()

    assert line.startswith("renewed certs/bob.pem")
    assert "no certificate is due\n" == certs("renew", "--within", 30).out


def test_the_old_and_the_prolonged_authority_accept_the_same_certificates(certs):
    old = copy("certs/ca.pem", "old.pem")

    certs("renew", "ca", "--days", 5000)
    certs("renew", "alice")

    assert 4999 == certs("show", "certs/ca.pem", "-o", "json").json[0]["days_left"]
    assert ("broker", "alice") == handshake() == handshake(trusted=old)


def test_an_expired_authority_issues_again_after_its_renewal(certs):
    create_authority(Path("old"), datetime.now(UTC) - timedelta(days=20), 10)

    assert "expired" == certs("show", "--dir", "old", code=1).rows[0][-1]
    assert "kbroker certs renew ca" in certs("client", "bob", "--dir", "old", code=1).err
    certs("renew", "ca", "--dir", "old")
    assert "when the authority expires" in certs("client", "bob", "--dir", "old").out


def test_a_revocation_covers_earlier_certificates_and_outlasts_renewals(certs):
    earlier = copy("certs/alice.pem", "earlier.pem")
    certs("renew", "alice")
    certs("client", "bob")

    assert "revoked 2 certificates of alice" in certs("revoke", "alice").out
    certs("renew", "ca")
    certs("renew")

    for keystore in (earlier, "certs/alice.pem"):
        with pytest.raises(ssl.SSLCertVerificationError, match="revoked"):
            handshake(keystore)
    assert ("broker", "bob") == handshake("certs/bob.pem")
    assert "revoked" == certs("show", code=1).rows[0][-1]
    assert "alice is revoked" in certs("renew", "alice", code=1).err
    certs("client", "alice", "--force")
    assert ("broker", "alice") == handshake()


def test_a_second_authority_in_the_truststore_is_neither_dropped_nor_locked_out(certs):
    certs("authority", "--dir", "next")
    certs("client", "bob", "--dir", "next")
    Path("certs/ca.pem").write_text(Path("next/ca.pem").read_text() + Path("certs/ca.pem").read_text())

    certs("renew", "ca")

    assert "also contains another CA" in certs("revoke", "alice", code=1).err
    Path("certs/ca.pem").write_text(Path("certs/ca.pem").read_text() + certs("crl", "--dir", "next").out)
    certs("revoke", "alice")
    assert ("broker", "bob") == handshake("next/bob.pem")


def test_an_rsa_authority_made_by_openssl_can_issue(certs):
    make = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ours -keyout ca.key -out ca.pem -addext"
    subprocess.run(
        [*make.split(), "keyUsage=critical,keyCertSign"], check=True, capture_output=True, timeout=60
    )

    certs("client", "bob", "--dir", ".")

    assert ("broker", "bob") == handshake("bob.pem", trusted="ca.pem")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_files_that_were_saved_on_windows_are_read(certs, encoding):
    for name in ("broker.pem", "ca.pem"):
        Path(name).write_text(Path("certs", name).read_text(), encoding=encoding, newline="\r\n")

    assert "CN=broker" == certs("show", "broker.pem").rows[0][2]
    assert ("broker", "alice") == handshake(server="broker.pem", trusted="ca.pem")


@pytest.mark.parametrize("encodings", [("utf-8", "utf-16"), ("utf-16", "utf-8")])
def test_a_file_with_blocks_in_two_encodings_is_refused_instead_of_read_in_part(certs, encodings):
    Path("ca.pem").write_bytes(b"".join(map(Path("certs", "ca.pem").read_text().encode, encodings)))

    assert "mixes several encodings" in " ".join(certs("show", "ca.pem", code=1).err.split())
    with pytest.raises(StartError, match=r"ssl.truststore.location=.*ca.pem is not a text file, or mixes"):
        handshake(trusted="ca.pem")
