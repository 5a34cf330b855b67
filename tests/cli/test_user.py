"""`kbroker user`, and the logins of the verbs, the doctor and Kafka's tools."""

import asyncio
import os
import re
import shlex
import sys
from base64 import b64decode

import pytest

from kbroker.cli import kafka_tools
from kbroker.client import connection
from kbroker.client.admin import users
from kbroker.client.errors import LoginRefused
from kbroker.client.sasl import Credentials
from kbroker.config.tls import TlsOptions
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.testing import Broker
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider, token_of
from tests.support.java_stores import STORES, store_options
from tests.support.raw_client import address_of
from tests.support.tls import build_server_context
from tests.support.waiting import LIMIT_S

ADMIN = ("--sasl-user", "admin")


@pytest.fixture(scope="module")
def provider():
    with IdentityProvider() as running:
        yield running


@pytest.fixture(scope="module")
def broker(provider):
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER",
        "kbroker.sasl.users": "admin=admin-secret",
        "connection.failed.authentication.delay.ms": "0",
        "connections.max.reauth.ms": "3600000",
        "offsets.topic.num.partitions": "1",
    }
    with Broker(config=options | provider.options) as running:
        yield running


@pytest.fixture(autouse=True)
def _password(monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", "admin-secret")


@pytest.fixture
def user(cli, tmp_path):
    """Run a verb of `kbroker user` that reads a password."""

    def run(*args, password, code=0):
        (tmp_path / "password").write_bytes(password)
        return cli("user", *args, *ADMIN, "--password-file", tmp_path / "password", code=code)

    return run


@pytest.fixture
def log_in(cli, tmp_path):
    """List the topics with these lines of client properties."""

    def run(*lines, code=0):
        (tmp_path / "client").write_text("\n".join(["security.protocol=sasl_plaintext", *lines]))
        return cli("topic", "list", "--command-config", tmp_path / "client", code=code)

    return run


def test_a_user_is_created_listed_given_a_new_password_and_deleted(cli, user, log_in):
    assert "created user ann\n" == user("create", "ann", "--iterations", 8192, password=b"first").out
    log_in("sasl.username=ann", "sasl.password=first")

    user("password", "ann", password=b"second")
    log_in("sasl.username=ann", "sasl.password=second")
    log_in("sasl.username=ann", "sasl.password=first", "sasl.mechanisms=PLAIN", code=1)
    listed = [row[1:] for row in cli("user", "list", *ADMIN).rows if row[0] == "ann"]
    assert [["SCRAM-SHA-256", "8192"], ["SCRAM-SHA-512", "8192"]] == listed

    cli("user", "delete", "ann", *ADMIN)
    assert "rejected the login" in log_in("sasl.username=ann", "sasl.password=second", code=1).err
    assert "there is no user 'ann'" in cli("user", "delete", "ann", *ADMIN, code=1).err


def test_creating_a_user_again_keeps_its_password(user, log_in):
    user("create", "bob", password=b"first")

    refusal = user("create", "bob", password=b"second", code=1).err
    assert "the user bob already exists" in refusal
    assert "use `kbroker user password bob --sasl-user admin`" in refusal
    user("create", "bob", "--if-not-exists", password=b"second")
    log_in("sasl.username=bob", "sasl.password=first")


def test_creating_a_configured_user_points_to_the_users_file_first(user):
    refusal = user("create", "admin", password=b"new", code=1).err

    assert "users file" in refusal.partition("kbroker user password")[0]


def test_the_command_proposed_for_an_existing_user_writes_its_client_files(cli, user, tmp_path):
    user("create", "kept", password=b"current")
    refusal = user("create", "kept", "--client-files", tmp_path / "my files", password=b"new", code=1).err

    [proposal] = re.findall("`kbroker (.*?)`", refusal)
    user(*shlex.split(proposal)[1:], password=b"current")

    cli("topic", "list", "--command-config", tmp_path / "my files/client.properties")
    cli("user", "delete", "kept", *ADMIN)


def test_a_configured_user_is_changed_in_the_configuration(user):
    assert "kbroker.sasl.users" in user("password", "admin", password=b"new", code=1).err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_password_file_is_read_as_editors_save_it(user, log_in, encoding):
    user("create", encoding, password="grüß\r\n".encode(encoding))

    log_in(f"sasl.username={encoding}", "sasl.password=grüß")


def test_a_password_with_an_accent_is_read_in_an_ascii_locale(process, environment, log_in, on_cluster):
    environment |= {"LC_ALL": "C", "PYTHONUTF8": "0"}

    said = process("user", "create", "ascii", *ADMIN).communicate("café".encode(), LIMIT_S)

    assert (b"created user ascii\n", on_cluster.encode()) == said
    log_in("sasl.username=ascii", "sasl.password=café")


@pytest.mark.skipif(sys.platform != "linux", reason="macOS reads arguments as UTF-8 whatever the locale")
def test_a_name_with_an_accent_is_refused_in_an_ascii_locale(process, environment):
    environment |= {"LC_ALL": "C", "PYTHONUTF8": "0"}

    _, said = process("user", "delete", "zoë", *ADMIN).communicate(timeout=LIMIT_S)

    assert said.endswith(b". Set PYTHONUTF8=1\n")


def test_a_password_file_may_be_a_pipe(cli, monkeypatch):
    reading, writing = os.pipe()
    with open(writing, "w") as command:
        command.write("admin-secret\n")
    monkeypatch.delenv("KBROKER_PASSWORD")
    monkeypatch.setenv("KBROKER_PASSWORD_FILE", f"/dev/fd/{reading}")

    with open(reading):
        assert "admin" in cli("user", "list", *ADMIN).out


@pytest.mark.parametrize(
    "password, why",
    [
        (b"\n", "empty"),
        (b"a\nb", "contains a line break"),
        (b"a \n", "space"),
        (b"\xfc", "UTF-8"),
        (b"a" * 5000, "longer"),
    ],
)
def test_a_doubtful_password_is_refused(user, password, why):
    assert why in user("create", "eve", password=password, code=1).err


@pytest.mark.parametrize("module", ["plain.PlainLoginModule", "scram.ScramLoginModule"])
def test_the_jaas_line_of_a_java_client_logs_in(log_in, module):
    line = f"sasl.jaas.config=org.apache.kafka.common.security.{module} required \\\n  username='admin' "

    log_in(line + 'password="admin-secret";')
    log_in(line + 'password="wrong";', code=1)


def test_a_token_comes_from_a_file(log_in, provider, tmp_path):
    lines = "sasl.mechanism=OAUTHBEARER", f"sasl.oauthbearer.token.endpoint.url=file://{tmp_path}/token"
    assert "No such file" in log_in(*lines, code=1).err

    (tmp_path / "token").write_text(token_of(provider.key) + "\r\n")
    log_in(*lines)

    (tmp_path / "token").write_text(token_of(provider.key, aud="other"))
    assert "invalid_token" in log_in(*lines, code=1).err


def test_a_token_comes_from_the_identity_provider(log_in, provider):
    url = f"sasl.oauthbearer.token.endpoint.url={provider.url}/token"
    jaas = 'sasl.jaas.config=OAuthBearerLoginModule required clientId="app" clientSecret="{}";'

    log_in(url, jaas.format(CLIENT_SECRET))
    assert "HTTP status 401" in log_in(url, jaas.format("wrong"), code=1).err


def test_a_verb_without_credentials_is_told_the_mechanisms(cli):
    assert "requires a SASL login (PLAIN, SCRAM-SHA-512, OAUTHBEARER)" in cli("topic", "list", code=1).err


def test_a_mechanism_that_is_not_enabled_is_told_the_others(cli):
    done = cli("topic", "list", *ADMIN, "--sasl-mechanism", "scram-sha-256", code=1)

    assert "PLAIN or SCRAM-SHA-512" in done.err


def test_a_login_on_a_listener_without_sasl_says_so(cli):
    with Broker() as plain:
        assert "does not use SASL" in cli("topic", "list", *ADMIN, "-b", plain.bootstrap_servers, code=1).err


def test_the_doctor_checks_the_login(cli):
    assert "accepted by SCRAM-SHA-512, without TLS" in cli("doctor", *ADMIN).out
    assert "check the username and password" in cli("doctor", "--sasl-user", "nobody", code=1).out
    assert "pass --sasl-user" in cli("doctor", code=1).out


def test_kafka_configs_sets_describes_and_deletes_a_credential(broker, capsys, log_in):
    tool = ["kafka-configs", "-b", broker.bootstrap_servers, *ADMIN, "--user", "cy"]

    assert 0 == kafka_tools.main(
        [*tool, "--alter", "--add-config", "SCRAM-SHA-512=[iterations=5000,password=a,b]"]
    )
    assert 0 == kafka_tools.main([*tool, "--describe"])
    assert "user-principal 'cy' are SCRAM-SHA-512=iterations=5000\n" in capsys.readouterr().out
    log_in("sasl.username=cy", "sasl.password=a,b")

    assert 0 == kafka_tools.main([*tool, "--alter", "--delete-config", "SCRAM-SHA-512"])
    log_in("sasl.username=cy", "sasl.password=a,b", code=1)


def test_kafka_configs_replaces_a_mechanism_without_deleting_the_user(broker, capsys, monkeypatch):
    async def delete_credential(cluster, user, mechanism):
        assert {"SCRAM-SHA-256", "SCRAM-SHA-512"} == set((await users.describe_users(cluster, user))[user])
        await delete(cluster, user, mechanism)

    tool = ["kafka-configs", "-b", broker.bootstrap_servers, *ADMIN, "--user", "moving"]
    delete = users.delete_credential
    monkeypatch.setattr(users, "delete_credential", delete_credential)
    assert 0 == kafka_tools.main([*tool, "--alter", "--add-config", "SCRAM-SHA-256=[password=a]"])

    change = ["--delete-config", "SCRAM-SHA-256", "--add-config", "SCRAM-SHA-512=[password=a]"]
    assert 0 == kafka_tools.main([*tool, "--alter", *change])

    assert 0 == kafka_tools.main([*tool, "--describe"])
    assert "'moving' are SCRAM-SHA-512=iterations=4096\n" in capsys.readouterr().out


def test_a_session_is_renewed_before_the_requests_that_are_due(broker, cli, user, monkeypatch):
    async def ask_after(act):
        with monkeypatch.context() as patch:
            patch.setattr(connection, "RENEW_AFTER", 1e-12)
            address = connection.Address(*address_of(broker.bootstrap_servers))
            opened = await connection.connect(
                address, None, sasl=Credentials("SCRAM-SHA-512", "di", "secret")
            )
        try:
            await asyncio.to_thread(act)
            asked = (opened.ask(MetadataRequest(topics=[])) for _ in range(3))
            return await asyncio.gather(*asked, return_exceptions=True)
        finally:
            await opened.close()

    user("create", "di", password=b"secret")

    assert [1, 1, 1] == [len(response.brokers) for response in asyncio.run(ask_after(lambda: None))]
    assert isinstance(asyncio.run(ask_after(lambda: cli("user", "delete", "di", *ADMIN)))[0], LoginRefused)


@pytest.mark.parametrize(
    ("in_jaas", "line"),
    [(f'ssl.truststore.location="{STORES}/trust.jks"', ""), ("", f"https.ca.location={STORES}/ca.pem")],
    ids=["java", "librdkafka"],
)
def test_a_token_comes_from_a_provider_with_a_private_ca(log_in, provider, in_jaas, line):
    jaas = f'sasl.jaas.config=OAuthBearerLoginModule required clientId="app" clientSecret="{CLIENT_SECRET}"'
    with IdentityProvider(build_server_context(TlsOptions.of_client(store_options()))) as private:
        private.key = provider.key
        url = f"sasl.oauthbearer.token.endpoint.url={private.url}/token"

        assert "certificate verify failed" in log_in(url, f"{jaas};", code=1).err
        log_in(url, f"{jaas} {in_jaas};", line)


@pytest.mark.parametrize(("encode", "sent"), [("true", b"a%2Bb:c+d"), ("false", b"a+b:c d")])
def test_the_clients_id_and_secret_are_url_encoded_on_request(log_in, provider, encode, sent):
    log_in(
        f"sasl.oauthbearer.token.endpoint.url={provider.url}/token",
        f"sasl.oauthbearer.header.urlencode={encode}",
        'sasl.jaas.config=OAuthBearerLoginModule required clientId="a+b" clientSecret="c d";',
        code=1,
    )

    assert sent == b64decode(provider.last_headers["Authorization"].removeprefix("Basic "))


def test_a_client_file_with_java_stores_connects_by_mutual_tls(cli, tmp_path):
    options = store_options("java-8.p12", "trust.jks") | {"security.protocol": "SSL"}
    (tmp_path / "client").write_text("".join(f"{name}={value}\n" for name, value in options.items()))

    with Broker(
        config=store_options() | {"listeners": "SSL://127.0.0.1:0", "ssl.client.auth": "required"}
    ) as secured:
        secured.create_topic("orders")

        assert (
            "orders"
            in cli(
                "topic", "list", "-b", secured.bootstrap_servers, "--command-config", tmp_path / "client"
            ).out
        )


def test_client_files_are_private_and_log_in_as_the_new_user(cli, user, tmp_path):
    line = ("create", "filed", "--client-files", tmp_path / "filed", "--if-not-exists", "-o", "json")

    first, again = (user(*line, password='a "b" \\ ü;#'.encode()).json for _ in range(2))

    assert (True, False, first["files"]) == (first["created"], again["created"], again["files"])
    assert [0o600] * 7 == [os.stat(path).st_mode & 0o777 for path in first["files"]]
    assert not any("admin" in path.read_text() for path in (tmp_path / "filed").iterdir())
    cli("topic", "list", "--command-config", tmp_path / "filed/client.properties")
    cli("user", "delete", "filed", *ADMIN)


@pytest.mark.parametrize(
    "name, said",
    [
        ("unborn", "kcat.conf already exists"),
        ("unborn\nacks=0", "cannot contain"),
        ("unborn" * 90, "Shorten sasl.username"),
    ],
    ids=["taken", "two lines", "long"],
)
def test_no_user_is_created_if_its_client_files_are_refused(cli, user, tmp_path, name, said):
    (tmp_path / "kcat.conf").write_text("mine")

    assert said in user("create", name, "--client-files", tmp_path, password=b"secret", code=1).err

    assert "mine" == (tmp_path / "kcat.conf").read_text()
    assert "unborn" not in cli("user", "list", *ADMIN).out


def test_client_files_need_a_connection_with_a_login(cli, tmp_path):
    (tmp_path / "password").write_text("secret")
    line = ("user", "create", "unborn", "--password-file", tmp_path / "password")

    assert "requires a SASL connection" in cli(*line, "--client-files", tmp_path, code=1).err


def test_client_files_are_written_only_once_their_login_works(cli, user, tmp_path):
    line = ("create", "late", "--if-not-exists", "--client-files")

    unwritable = user(*line, tmp_path / "password/below", password=b"right", code=1)
    refused = user(*line, tmp_path / "late", password=b"wrong", code=1)

    assert "created user late, but" in unwritable.err
    assert (True, False) == ("logging in as the user failed" in refused.err, (tmp_path / "late").exists())
    assert (True, False) == (
        "Enter the user's current password" in refused.err,
        "--if-not-exists" in refused.err,
    )
    user(*line, tmp_path / "late", password=b"right")
    assert "sasl.password=right\n" in (tmp_path / "late/kcat.conf").read_text()
    cli("user", "delete", "late", *ADMIN)


def test_the_advice_for_client_files_with_a_mechanism_that_is_not_offered_works(cli, user, tmp_path):
    line = ("create", "other", "--client-files", tmp_path / "other")

    refused = user(*line, "--mechanism", "SCRAM-SHA-256", password=b"right", code=1)

    assert "Delete the user, and create it again with a mechanism that the broker offers" in refused.err
    cli("user", "delete", "other", *ADMIN)
    user(*line, password=b"right")
    cli("user", "delete", "other", *ADMIN)


def test_a_user_name_that_looks_like_a_principal_causes_a_warning(cli, user):
    assert "its principal is User:User:carl" in user("create", "User:carl", password=b"secret").err
    assert "warning" not in user("create", "carl", password=b"secret").err
    cli("user", "delete", "User:carl", "carl", *ADMIN)


def test_a_failed_login_explains_a_backslash_in_a_password_for_kcat(cli, user, log_in):
    user("create", "slash", password=rb"a\b")

    assert "each backslash is doubled" in log_in("sasl.username=slash", r"sasl.password=a\b", code=1).err
    assert "each backslash" not in log_in("sasl.username=slash", "sasl.password=wrong", code=1).err
    log_in("sasl.username=slash", r"sasl.password=a\\b")
    cli("user", "delete", "slash", *ADMIN)
