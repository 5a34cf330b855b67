"""SASL options, JAAS and files of users, as people bring them."""

import pytest

from kbroker.config import ConfigOp, ResourceType, Settings
from kbroker.config.alter import SET
from kbroker.config.checks import check_alter
from kbroker.config.describe import describe_broker
from kbroker.config.jaas import parse_line
from kbroker.config.sasl import sasl_options
from kbroker.config.sasl_users import configured_passwords
from kbroker.errors import KafkaError, StartError

MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
JAAS = "listener.name.sasl_ssl.plain.sasl.jaas.config"


def settings_of(options, **environment):
    return Settings(
        {"listeners": "SASL_SSL://:9093", "sasl.enabled.mechanisms": "plain"} | options,
        environment=environment,
    )


@pytest.mark.parametrize(
    "rest, password",
    [
        ('required user_a="b";', "b"),
        ("REQUIRED\r\n\tuser_a = 'b'", "b"),
        ("required /* why */ user_a=b-1 ; // end", "b-1"),
        (r'required "user_a"="; //\"\\\101";', '; //"\\A'),
    ],
)
def test_a_jaas_line_is_read(rest, password):
    assert {"user_a": password} == parse_line(f"{MODULE} {rest}").options


@pytest.mark.parametrize(
    "options, why",
    [
        ({JAAS: f'{MODULE} user_a="hunter2";'}, "the keyword 'required' is expected"),
        ({JAAS: f"{MODULE} required user_a=“hunter2”;"}, "straight quotes"),
        ({JAAS: f'{MODULE} required user_a="hunter2;'}, "straight quotes"),
        ({JAAS: f'{MODULE} required user_a="b"; user_c="hunter2";'}, "the end"),
        ({JAAS: f'{MODULE} required user_a="b",user_c="hunter2";'}, "a space instead of the comma"),
        ({JAAS: f'{MODULE} required User_a="hunter2";'}, "do not define any users"),
        (
            {JAAS: MODULE + ' required user_a="${file:/secrets:hunter2}";'},
            "unresolved placeholder",
        ),
        ({JAAS: 'ScramLoginModule required user_a="hunter2";'}, "Use PlainLoginModule"),
        ({JAAS: "com.example.LdapLoginModule required;"}, "login module that kbroker does not support"),
        (
            {"listener.name.sasl_ssl.plain.sasl.server.callback.handler.class": "com.example.Ldap"},
            "Java plug-in",
        ),
        ({"sasl.enabled.mechanisms": "GSSAPI"}, "Specify one or more of PLAIN"),
        ({"sasl.enabled.mechanisms": "OAUTHBEARER"}, "jwks.endpoint.url"),
    ],
)
def test_wrong_options_name_the_cure_and_no_password(options, why):
    with pytest.raises(StartError, match=why) as raised:
        sasl_options(settings_of(options), "SASL_SSL")

    assert "hunter2" not in str(raised.value)


def test_a_jaas_line_wins_over_the_listeners_section_and_that_over_the_general_one(tmp_path):
    sections = [
        f'{name}KafkaServer {{\r\n {MODULE} required\r\n user_a="{name}x";\r\n}};' for name in ("", "inner.")
    ]
    (tmp_path / "jaas").write_text("\r\n".join([*sections, "Client {};"]), "utf-8-sig")
    settings = settings_of(
        {
            "kbroker.sasl.jaas.file": str(tmp_path / "jaas"),
            JAAS: f"{MODULE} required user_a=line;",
            "listener.security.protocol.map": "SASL_SSL:SASL_SSL,INNER:SASL_SSL",
        }
    )

    found = [sasl_options(settings, name).plain_passwords["a"] for name in ("SASL_SSL", "INNER", "OTHER")]

    assert ["line", "inner.x", "x"] == found


@pytest.mark.parametrize(
    "section, module, why",
    [
        ("SASL_SSL.KafkaServer", MODULE, "Rename it to sasl_ssl.KafkaServer"),
        ("KafkaClient", MODULE, "to a section named KafkaServer"),
        ("KafkaServer", "com.example.LdapLoginModule", "login module that kbroker does not support"),
    ],
)
def test_a_jaas_file_whose_users_would_be_ignored_is_refused(tmp_path, section, module, why):
    (tmp_path / "jaas").write_text(f'{section} {{ {module} required user_a="b"; }};')

    with pytest.raises(StartError, match=why):
        sasl_options(settings_of({"kbroker.sasl.jaas.file": str(tmp_path / "jaas")}), "SASL_SSL")


def test_a_dynamic_value_that_would_stop_the_next_start_is_refused():
    settings = settings_of({})

    assert check_alter(
        settings, ResourceType.BROKER, "0", [ConfigOp(name=JAAS, op=SET, value=f"{MODULE} required;")], {}
    )
    with pytest.raises(KafkaError, match="the keyword 'required' is expected"):
        check_alter(settings, ResourceType.BROKER, "0", [ConfigOp(name=JAAS, op=SET, value=MODULE)], {})


def test_passwords_are_not_described():
    settings = settings_of({JAAS: f"{MODULE} required user_a=hunter2;", "kbroker.sasl.users": "a=hunter2"})

    assert "hunter2" not in repr((describe_broker(settings), sasl_options(settings, "SASL_SSL")))


def test_only_sasl_with_tls_may_listen_beyond_loopback():
    settings_of({}).check_exposure(insecure=False)
    with pytest.raises(StartError, match="Change its protocol to SASL_SSL"):
        settings_of({"listeners": "SASL_PLAINTEXT://:9092"}).check_exposure(insecure=False)


@pytest.mark.parametrize("prefix, wanted", [("", "none"), ("listener.name.sasl_ssl.", "required")])
def test_a_sasl_listener_wants_certificates_only_by_its_own_option(prefix, wanted):
    assert wanted == settings_of({f"{prefix}ssl.client.auth": "required"}).tls("SASL_SSL").client_auth


@pytest.mark.parametrize("encoding, end", [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r")])
def test_a_users_file_is_read_as_editors_save_it(tmp_path, encoding, end):
    (tmp_path / "users").write_bytes(end.join(["ann = ü,\\#= ", "", "# comment", "bob=b"]).encode(encoding))

    assert {"cy": "c", "ann": "ü,\\#=", "bob": "b"} == configured_passwords("cy=c,", str(tmp_path / "users"))


def test_a_kubernetes_secret_is_a_folder_of_users(tmp_path):
    (tmp_path / "..data").mkdir()
    (tmp_path / "..data" / "ann").write_text("secret\n")
    (tmp_path / "ann").symlink_to("..data/ann")

    assert {"ann": "secret"} == configured_passwords(None, str(tmp_path))


@pytest.mark.parametrize(
    "line",
    [
        "bob=${hunter2}",
        "bob:hunter2",
        "bob:hunter2==",
        "bob=",
        "ann=hunter2",
        'bob="hunter2"',
        "bob=hunter2\u200b",
    ],
)
def test_a_doubtful_line_of_users_is_named_by_its_number(tmp_path, line):
    (tmp_path / "users").write_text(f"ann=a\n{line}\n")

    with pytest.raises(StartError, match="users line 2") as raised:
        configured_passwords(None, str(tmp_path / "users"))

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("users", ["ann=a,#b", "ann=a,#bob=b"])
def test_a_comment_does_not_cut_a_password_short(users):
    with pytest.raises(StartError, match="entry 2"):
        configured_passwords(users, None)


@pytest.mark.parametrize("options", ["", "-Dother=1", "-Dhunter2="])
def test_a_placeholder_without_a_value_in_a_jaas_file_stops_the_start(tmp_path, options):
    (tmp_path / "jaas").write_text('KafkaServer {\nPlainLoginModule required\nuser_a="x${hunter2}"; };')

    with pytest.raises(StartError, match="jaas: line 3 has a placeholder") as raised:
        sasl_options(
            settings_of({"kbroker.sasl.jaas.file": str(tmp_path / "jaas")}, KAFKA_OPTS=options), "SASL_SSL"
        )

    assert "hunter2" not in str(raised.value)


OAUTH = {"sasl.enabled.mechanisms": "OAUTHBEARER", "sasl.oauthbearer.jwks.endpoint.url": "file:/keys"}


@pytest.mark.parametrize("options", [{}, {"sasl.oauthbearer.expected.issuer": ""}])
def test_an_issuer_that_is_neither_expected_nor_waived_stops_the_start(options):
    with pytest.raises(
        StartError, match=r"Set sasl\.oauthbearer\.expected\.issuer, or .*unverified\.issuer=true"
    ):
        sasl_options(settings_of(OAUTH | options), "SASL_SSL")


@pytest.mark.parametrize(
    ("options", "audiences", "unverified"),
    [
        ({"expected.issuer": "ours"}, (), ["audience"]),
        ({"expected.issuer": "ours", "allow.unverified.audience": "true"}, None, []),
        (
            {"expected.issuer": "ours", "allow.unverified.audience": "true", "expected.audience": "kafka"},
            ("kafka",),
            [],
        ),
        ({"allow.unverified.issuer": "true", "expected.audience": "kafka"}, ("kafka",), []),
    ],
)
def test_an_audience_that_is_neither_expected_nor_waived_is_a_warning(options, audiences, unverified):
    settings = settings_of(OAUTH | {f"sasl.oauthbearer.{name}": value for name, value in options.items()})
    warnings = []

    assert audiences == sasl_options(settings, "SASL_SSL", warnings.append).oauth.audiences
    assert unverified == [each.split("sasl.oauthbearer.expected.")[1].split(",")[0] for each in warnings]


@pytest.mark.parametrize(
    ("in_jaas", "environment", "fix"),
    [
        ('oauth.valid.issuer.uri="ours"', {}, "Set sasl.oauthbearer.expected.issuer to the same value"),
        ("", {"OAUTH_VALID_ISSUER_URI": "ours"}, "Set sasl.oauthbearer.expected.issuer"),
        ("", {"KAFKA_OPTS": "-Doauth.username.claim=name"}, "Set sasl.oauthbearer.sub.claim.name"),
        ('oauth.check.audience="true"', {}, "Set sasl.oauthbearer.expected.audience"),
        ('oauth.custom.claim.check="@.role"', {}, "Remove the option"),
    ],
)
def test_a_check_of_strimzis_handler_is_not_dropped(in_jaas, environment, fix):
    settings = settings_of(
        OAUTH | {"sasl.jaas.config": f"OAuthBearerLoginModule required {in_jaas};"}, **environment
    )

    with pytest.raises(StartError, match=fix):
        sasl_options(settings, "SASL_SSL")


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        (
            OAUTH
            | {
                "sasl.jaas.config": 'OAuthBearerLoginModule required oauth.valid.issuer.uri="ours" clientSecret="hunter2";',
                "sasl.oauthbearer.expected.issuer": "ours",
                "sasl.oauthbearer.expected.audience": "kafka",
            },
            "have no effect: oauth.valid.issuer.uri, clientSecret",
        ),
        (
            {
                "sasl.enabled.mechanisms": "SCRAM-SHA-256",
                "sasl.jaas.config": "ScramLoginModule required user_a=hunter2;",
            },
            "have no effect: user_a",
        ),
        ({JAAS: f'{MODULE} required user_a="hunter2ö";'}, "Latin-1"),
    ],
)
def test_a_doubtful_jaas_option_is_a_warning_without_its_value(options, warning):
    warnings = []

    sasl_options(settings_of(options), "SASL_SSL", warnings.append)

    assert [(True, False)] == [(warning in each, "hunter2" in each) for each in warnings]


def test_a_login_among_further_keys_is_refused():
    with pytest.raises(StartError, match="would create a user called username"):
        configured_passwords("username=admin,password=hunter2,type=kafka", None)
