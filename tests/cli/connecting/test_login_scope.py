"""A login goes only to the address that was configured with it: brokers, registries and a mirror's source."""

import re
from pathlib import Path

import pytest

from kbroker.cli.connecting.client_settings import build_settings, load_properties, settings_of_profile
from kbroker.cli.connecting.login_scope import registry_for
from kbroker.cli.connecting.profiles import Choice, Profiles
from kbroker.cli.connecting.registry_option import is_named_for_cluster
from kbroker.client.errors import ClientError
from kbroker.testing import Broker

VARIABLE, LOGIN = "KBROKER_SCHEMA_REGISTRY", "KBROKER_SCHEMA_REGISTRY_LOGIN"
OWN, OTHER = "http://own.invalid:8081", "http://other.invalid:8081"
ENV_PROVIDER = "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
SASL = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "ann", "sasl.password": "secret"}
FILE_LOGINS = pytest.mark.parametrize(
    "login",
    [
        {"basic.auth.user.info": "file:secret"},
        {"bearer.auth.token": "secret"},
        {"basic.auth.credentials.source": "SASL_INHERIT"},
    ],
    ids=["password", "token", "inherited"],
)


def of_file(properties, variable=None, bootstrap=None, environment=None):
    """Return the settings for a file with these properties, and for KBROKER_BOOTSTRAP=`variable`."""
    return build_settings(
        bootstrap=variable or bootstrap,
        by_variable=variable is not None,
        properties=properties,
        file=Path("staging.properties"),
        environment=environment or {},
        tls=False,
        ca=None,
        cert=None,
        key=None,
    )


def with_registry(login, url=OWN):
    return of_file({"bootstrap.servers": "a:1", "schema.registry.url": url, **SASL, **login})


def sent(settings):
    return str(settings), settings.login, settings.token, settings.inherits_login


# -- Brokers


def test_the_variable_cannot_redirect_a_file_and_the_error_says_how_to_choose(
    cli, broker, topic, nobody, tmp_path
):
    (file := tmp_path / "staging.properties").write_text(f"bootstrap.servers={nobody}\n")
    delete = ("topic", "delete", topic, "--yes", "--command-config", file)

    error = " ".join(cli(*delete, code=1).err.split())

    assert f"KBROKER_BOOTSTRAP lists {broker.bootstrap_servers}, but {file} is for {nobody}" in error
    assert "unset KBROKER_BOOTSTRAP" in error
    assert '-b "$KBROKER_BOOTSTRAP"' in error
    assert topic in broker.topics()

    cli(*delete, "-b", broker.bootstrap_servers)
    assert topic not in broker.topics()


@pytest.mark.parametrize(
    ("properties", "variable"),
    [
        ({"bootstrap.servers": "a:1"}, "a:2"),
        ({"bootstrap.servers": "a:1,b:1"}, "a:1,c:1"),
        ({"metadata.broker.list": "a:1"}, "b:1"),
        ({"bootstrap.servers": "${env:UNSET}"}, "b:1"),
        ({"bootstrap.servers": "not an address"}, "b:1"),
    ],
)
def test_a_variable_with_an_address_that_the_file_does_not_have_is_refused(properties, variable):
    with pytest.raises(ClientError, match=r"^KBROKER_BOOTSTRAP lists"):
        of_file(properties | SASL, variable)


@pytest.mark.parametrize(
    ("in_file", "variable", "used"),
    [
        ("a:1,b:1", "b:1", "b:1"),
        ("a:1,b:1", "b:1, a:1", "b:1,a:1"),
        ("Kafka:9092", "SASL_PLAINTEXT://kafka", "kafka:9092"),
        ("${env:SERVERS}", "a:1", "a:1"),
        ("", "c:1", "c:1"),
        (None, "c:1", "c:1"),
    ],
)
def test_the_variable_selects_among_the_files_addresses_or_supplies_a_missing_one(in_file, variable, used):
    provider = {"config.providers": "env", "config.providers.env.class": ENV_PROVIDER}
    address = {} if in_file is None else {"bootstrap.servers": in_file}

    settings = of_file(provider | address | SASL, variable, environment={"SERVERS": "a:1"})

    assert (used, "secret", "") == (settings.servers, settings.sasl.password, settings.notice)


@pytest.mark.slow
def test_a_mirrors_source_does_not_get_the_login_in_the_jaas_file(cli, tmp_path, monkeypatch):
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": "admin=secret",
    }
    login = 'PlainLoginModule required username="admin" password="secret";'
    (tmp_path / "jaas.conf").write_text(f"KafkaClient {{ {login} }};")
    monkeypatch.setenv("KAFKA_OPTS", f"-Djava.security.auth.login.config={tmp_path / 'jaas.conf'}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("KBROKER_BOOTSTRAP")
    with Broker(options) as old, Broker(options) as new:
        for name, each in (("old", old), ("new", new)):
            (tmp_path / name).write_text(
                f"bootstrap.servers={each.bootstrap_servers}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            )
        Profiles().save("source", load_properties(tmp_path / "old"))
        status = ("mirror", "status", "--command-config", tmp_path / "new", "--from")

        for source in (tmp_path / "old", "source"):
            assert "the source: PLAIN needs a user" in cli(*status, source, code=1).err

        with (tmp_path / "old").open("a") as file:
            file.write(f"sasl.jaas.config={login}\n")
        cli(*status, tmp_path / "old")


# -- Schema registries


@FILE_LOGINS
def test_a_files_login_is_not_sent_to_the_registry_of_the_flag(login):
    with pytest.raises(ClientError, match=f"is for the schema registry {OWN}, so it is not sent to {OTHER}"):
        registry_for(with_registry(login), OTHER, {})


@FILE_LOGINS
def test_the_registry_of_the_flag_gets_only_its_own_login(login):
    settings = with_registry(login)

    by_url = registry_for(settings, "http://me:mine@other.invalid:8081", {})
    by_variable = registry_for(settings, OTHER, {VARIABLE: OTHER, LOGIN: "me:mine"})

    assert (OTHER, ("me", "mine"), "", False) == sent(by_url) == sent(by_variable)


def test_the_flag_overrides_a_file_without_a_registry_login():
    assert (OTHER, None, "", False) == sent(registry_for(with_registry({}), OTHER, {}))


@pytest.mark.parametrize("variable", [OTHER, f"{OWN},{OTHER}", f"{OWN}/path", "http://own.invalid:8082"])
def test_the_registry_variable_cannot_redirect_a_file(variable):
    with pytest.raises(ClientError, match=f"is for the schema registry {OWN}. .* `unset {VARIABLE}`"):
        registry_for(with_registry({}), None, {VARIABLE: variable})


@pytest.mark.parametrize("login", [{}, {"basic.auth.user.info": "file:secret"}], ids=["open", "login"])
@pytest.mark.parametrize("environment", [{}, {VARIABLE: OTHER}, {VARIABLE: OTHER, LOGIN: "me:mine"}])
@pytest.mark.parametrize("flag", [None, OTHER, "http://third.invalid:8081"])
def test_each_proposal_resolves_a_conflict_of_registries(login, environment, flag):
    settings = with_registry(login)
    try:
        registry_for(settings, flag, environment)
    except ClientError as error:
        advice = str(error)
    else:
        assert flag or not environment
        return

    unset = " ".join(re.findall(r"`unset (.*?)`", advice)).split()
    rest = {name: value for name, value in environment.items() if name not in unset}
    followed = registry_for(settings, None if "remove --schema-registry" in advice else flag, rest)
    assert sent(registry_for(settings, None, {})) == sent(followed)
    if f'--schema-registry "${VARIABLE}"' in advice:
        assert OTHER == str(registry_for(settings, OTHER, environment))
    else:
        assert "use a file that has its address" in advice
        assert (flag or OTHER) == str(registry_for(with_registry(login, flag or OTHER), flag, environment))


def test_a_login_for_https_is_not_sent_over_http_to_the_same_host():
    settings = with_registry({}, "https://file:secret@own.invalid:8081")

    with pytest.raises(ClientError, match="is not sent") as raised:
        registry_for(settings, OWN, {})

    assert "secret" not in str(raised.value)


@FILE_LOGINS
def test_the_flag_and_the_variable_may_select_among_the_files_registries(login):
    settings = with_registry(login, f"{OTHER},{OWN}")
    expected = (OWN, *sent(registry_for(settings, None, {}))[1:])

    assert any(expected[1:])
    assert expected == sent(registry_for(settings, "OWN.invalid", {}))
    assert expected == sent(registry_for(settings, None, {VARIABLE: f"{OWN}/"}))
    assert is_named_for_cluster(settings, None)


@FILE_LOGINS
def test_a_login_without_an_address_goes_to_the_registry_that_the_command_uses(login):
    settings = of_file(SASL | login, bootstrap="a:1")
    expected = sent(registry_for(with_registry(login), None, {}))

    assert expected == sent(registry_for(settings, OWN, {}))
    assert expected == sent(registry_for(settings, None, {VARIABLE: OWN}))


def test_the_login_variable_goes_only_to_the_registry_in_the_address_variable(tmp_path):
    (file := tmp_path / "prod.properties").write_text(f"bootstrap.servers=a:1\nschema.registry.url={OWN}\n")
    profile, plain = settings_of_profile(Choice("prod", file, is_typed=True)), of_file({}, bootstrap="a:1")

    for settings, flag in ((profile, None), (plain, OWN), (with_registry({}), OWN)):
        logins = [
            registry_for(settings, flag, {LOGIN: "me:mine", VARIABLE: variable}).login
            for variable in (OTHER, "no address", OWN, "")
        ]

        assert [None, None, ("me", "mine"), ("me", "mine")] == logins


def test_the_login_variable_takes_precedence_over_a_file_but_not_over_a_profile(tmp_path):
    properties = f"bootstrap.servers=a:1\nschema.registry.url={OWN}\nbasic.auth.user.info=file:secret\n"
    (file := tmp_path / "prod.properties").write_text(properties)
    both = of_file(load_properties(file)), settings_of_profile(Choice("prod", file, is_typed=True))

    assert ["me", "file"] == [registry_for(each, None, {LOGIN: "me:mine"}).login[0] for each in both]


def test_a_new_profile_does_not_copy_the_login_of_another_registry(cli, tmp_path, monkeypatch):
    for name, value in {"XDG_CONFIG_HOME": str(tmp_path), VARIABLE: OTHER, LOGIN: "me:mine"}.items():
        monkeypatch.setenv(name, value)

    for name, url in (("own", OWN), ("other", OTHER)):
        cli("profile", "create", name, "-b", "a:1", "--schema-registry", url)

    assert [False, True] == ["mine" in Profiles().file_of(name).read_text() for name in ("own", "other")]


@FILE_LOGINS
def test_a_new_profile_keeps_a_files_login_only_for_the_files_registry(cli, tmp_path, monkeypatch, login):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    [(option, value)] = login.items()
    (file := tmp_path / "file").write_text(
        f"bootstrap.servers=a:1\nschema.registry.url={OWN}\n{option}={value}\n"
    )

    for name, url in (("own", OWN), ("other", OTHER)):
        cli("profile", "create", name, "--command-config", file, "--schema-registry", url)

    assert [value, None] == [
        load_properties(Profiles().file_of(name)).get(option) for name in ("own", "other")
    ]
