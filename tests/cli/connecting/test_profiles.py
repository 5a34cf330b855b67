"""`kbroker profile`, and which cluster a subcommand takes when there are profiles."""

from __future__ import annotations

import os
import stat
import subprocess
import sys

import pytest
from click.shell_completion import ShellComplete

from kbroker.cli import main
from kbroker.cli.connecting.client_settings import settings_of_profile
from kbroker.cli.connecting.profiles import Choice
from kbroker.cli.connecting.registry_option import registry_settings_of
from kbroker.client.errors import ClientError
from kbroker.testing import Broker, SchemaRegistry
from tests.cli.conftest import LIMIT_S
from tests.support.console import Visitor, console, run_command_of


@pytest.fixture(autouse=True)
def folder(cli, tmp_path, monkeypatch):
    """The profiles of a user who has set no variable."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("KBROKER_PROFILE", "KBROKER_BOOTSTRAP"):
        monkeypatch.delenv(name)
    return tmp_path / "kbroker" / "profiles"


@pytest.fixture
def servers(broker):
    return broker.bootstrap_servers


def settings_in(folder, name):
    return settings_of_profile(Choice(name, folder / f"{name}.properties", is_typed=False))


def test_a_profile_is_created_used_listed_and_deleted(cli, servers, topic):
    cli("profile", "create", "test", "-b", servers)
    cli(
        "profile",
        "create",
        "prod",
        "-b",
        "prod:9092",
        "--schema-registry",
        "https://ann:secret@prod",
        "--read-only",
    )
    assert ["no", "no"] == [row[1] for row in cli("profile", "list").rows]

    cli("profile", "use", "test")

    listed = cli("topic", "list")
    assert (True, f"using profile test: {servers}\n") == (topic in listed.out, listed.err)
    assert [
        ["prod", "no", "prod:9092", "https://[hidden]prod", "yes"],
        ["test", "yes", servers, "-", "no"],
    ] == cli("profile", "list").rows
    assert f"on cluster {servers} (from profile test)" == cli("topic", "delete", topic).err.splitlines()[-1]

    cli("profile", "delete", "test")
    cli("profile", "delete", "prod")
    assert [] == cli("profile", "list", "-o", "json").json
    assert "no current profile" in cli("profile", "print", code=1).err


def test_the_file_is_private_and_its_password_is_stored_exactly_and_never_printed(cli, folder, monkeypatch):
    password = ' se"cr\\et é\t${x} '
    monkeypatch.setenv("KBROKER_PASSWORD", password)

    cli("profile", "create", "prod", "-b", "prod:9092", "--sasl-user", "ann", "--tls")

    monkeypatch.setenv("KBROKER_PASSWORD", "of another cluster")
    found = settings_in(folder, "prod")
    assert (True, "ann", password) == (found.tls, found.sasl.user, found.sasl.password)
    assert [0o700, 0o600] == [
        stat.S_IMODE(each.stat().st_mode) for each in (folder, folder / "prod.properties")
    ]
    assert [
        "bootstrap.servers=prod:9092",
        "security.protocol=SASL_SSL",
        "sasl.mechanism=SCRAM-SHA-512",
        "sasl.jaas.config=[hidden]",
    ] == cli("profile", "print", "prod").out.splitlines()[1:]


def test_a_profile_without_a_password_takes_the_variable_of_each_run(cli, folder, monkeypatch):
    assert (
        "no password is stored" in cli("profile", "create", "p", "-b", "prod:9092", "--sasl-user", "ann").err
    )

    monkeypatch.setenv("KBROKER_PASSWORD", "secret")
    assert "secret" == settings_in(folder, "p").sasl.password


def test_a_replaced_profile_stays_read_only_until_the_flag_allows_changes(cli, servers):
    create = ("profile", "create", "prod", "-b", servers, "--replace")
    assert "stays read-only" not in cli(*create).err + cli(*create, "--read-only").err
    assert "stays read-only" not in cli(*create, "--read-only").err

    assert "stays read-only. To allow changes, repeat the command with --no-read-only" in cli(*create).err
    assert "read-only" in cli("topic", "create", "replaced", "--profile", "prod", code=1).err

    cli(*create, "--no-read-only")
    assert "stays read-only" not in cli(*create).err
    cli("topic", "create", "replaced", "--profile", "prod")


@pytest.mark.parametrize(
    ("former", "copied", "flags", "is_read_only"),
    [
        ("kbroker.read.only=true", "kbroker.read.only=false", [], True),
        ("kbroker.read.only=false", "kbroker.read.only=true", [], True),
        ("kbroker.read.only=true", "kbroker.read.only=true", ["--no-read-only"], False),
        ("kbroker.read.only=false", "", [], False),
        ("kbroker.read.only=true # production", "", [], True),
        ("kbroker.readonly=true", "", [], True),
    ],
)
def test_only_the_flag_makes_a_read_only_or_invalid_profile_writable(
    cli, folder, tmp_path, former, copied, flags, is_read_only
):
    cli("profile", "create", "prod", "-b", "prod:9092")
    (folder / "prod.properties").write_text(f"bootstrap.servers=prod:9092\n{former}\n")
    (new := tmp_path / "new.properties").write_text(f"bootstrap.servers=prod:9092\n{copied}\n")

    cli("profile", "create", "prod", "--command-config", new, "--replace", *flags)

    assert is_read_only == ("kbroker.read.only=true" in cli("profile", "print", "prod").out)


def test_deleting_the_current_profile_says_which_cluster_is_asked_next(cli):
    cli("profile", "create", "prod", "-b", "prod:9092", "--use")
    cli("profile", "create", "other", "-b", "other:9092")

    assert "" == cli("profile", "delete", "other").err
    assert "subcommands connect to localhost:9092" in cli("profile", "delete", "prod").err


def test_a_fix_that_names_flags_says_how_a_profile_takes_them(cli, servers):
    hint = "kbroker profile create p --replace"
    cli("profile", "create", "p", "-b", servers, "--sasl-user", "ann")
    assert hint in cli("topic", "list", "--profile", "p", code=1).err

    cli("profile", "create", "p", "-b", servers, "--tls", "--replace", "--use")
    assert hint in cli("topic", "list", code=1).err
    assert "profile" not in cli("topic", "list", "-b", servers, "--tls", code=1).err

    cli("profile", "create", "p", "-b", servers, "--replace")
    assert hint not in cli("topic", "describe", "missing", code=1).err


def test_a_file_that_others_can_read_is_reported(cli, folder, servers):
    cli("profile", "create", "test", "-b", servers)
    folder.chmod(0o755)
    (folder / "test.properties").chmod(0o644)

    assert "chmod 600" in cli("topic", "list", "--profile", "test").err


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["../up", "-b", "a:1"], "is not a valid profile name. Use"),
        (["new"], "a profile needs bootstrap servers. Pass"),
        (["new", "-b", "a:b"], "is not in the format HOST:PORT"),
        (["new", "-b", "a:1", "--ca", "none.pem"], "none.pem"),
        (["new", "-b", "a:1", "--schema-registry", "ftp://a"], "is not of the form"),
        (["old", "-b", "a:1"], "Add --replace"),
    ],
)
def test_a_profile_that_could_not_work_is_not_created(cli, folder, words, why):
    cli("profile", "create", "old", "-b", "old:1")

    assert why in cli("profile", "create", *words, code=1).err
    assert [["old", "old:1"]] == [[row[0], row[2]] for row in cli("profile", "list").rows]


# -- which cluster


def test_each_released_way_to_name_a_cluster_wins_over_the_current_profile(
    cli, servers, nobody, tmp_path, monkeypatch
):
    cli("profile", "create", "dead", "-b", nobody, "--read-only", "--use")
    (tmp_path / "client.properties").write_text(f"bootstrap.servers={servers}")

    assert "" == cli("topic", "list", "-b", servers).err
    assert "" == cli("topic", "list", "--command-config", tmp_path / "client.properties").err
    monkeypatch.setenv("KBROKER_BOOTSTRAP", servers)
    assert f"KBROKER_BOOTSTRAP overrides profile dead: connecting to {servers}\n" == cli("topic", "list").err


def test_the_flag_wins_over_the_variables_and_the_variable_over_the_current_profile(
    cli, servers, nobody, monkeypatch
):
    cli("profile", "create", "dead", "-b", nobody, "--use")
    cli("profile", "create", "test", "-b", servers)

    monkeypatch.setenv("KBROKER_PROFILE", "test")
    assert f"using profile test: {servers}\n" == cli("topic", "list").err

    monkeypatch.setenv("KBROKER_PROFILE", "dead")
    monkeypatch.setenv("KBROKER_BOOTSTRAP", nobody)
    notice = f"--profile overrides KBROKER_BOOTSTRAP: connecting to {servers}, not {nobody}\n"
    assert notice == cli("topic", "list", "--profile", "test").err


@pytest.mark.parametrize(
    "words", [["-b", "other:1"], ["--command-config", os.devnull], ["--tls"], ["--sasl-user", "bob"]]
)
def test_a_profile_is_refused_beside_another_connection_option(cli, servers, words):
    cli("profile", "create", "test", "-b", servers)

    assert f"Remove either {words[0]}" in cli("topic", "list", "--profile", "test", *words, code=2).err


def test_a_login_flag_is_refused_beside_the_current_profile(cli, servers):
    cli("profile", "create", "test", "-b", servers, "--use")

    assert "specify the cluster with -b" in cli("topic", "list", "--sasl-user", "bob", code=2).err


def test_a_missing_or_emptied_profile_does_not_mean_localhost(cli, folder, nobody):
    cli("profile", "create", "prod", "-b", nobody, "--use")
    assert "no profile prd: did you mean prod?" in cli("topic", "list", "--profile", "prd", code=1).err
    assert "--profile is empty" in cli("topic", "list", "--profile", "", code=2).err

    (folder / "prod.properties").write_text("client.id=me\n")
    assert "does not specify a cluster" in cli("topic", "list", code=1).err

    (folder / "prod.properties").unlink()
    assert "no profile prod, which is the current one" in cli("topic", "list", code=1).err


def test_a_profiles_logins_go_to_no_other_registry(cli, folder, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", "secret")
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY_LOGIN", "SASL_INHERIT")
    login = ("-b", "prod:9092", "--sasl-user", "ann")
    cli("profile", "create", "with", *login, "--schema-registry", "http://prod:8081")
    cli("profile", "create", "without", *login)

    assert registry_settings_of(settings_in(folder, "with"), None).inherits_login
    with pytest.raises(ClientError, match="the profile with uses the schema registry http://prod:8081"):
        registry_settings_of(settings_in(folder, "with"), "http://other:8081")
    with pytest.raises(ClientError, match="are not sent to http://other:8081"):
        registry_settings_of(settings_in(folder, "without"), "http://other:8081")


def test_the_doctor_routes_no_profiles_login_elsewhere(cli, nobody, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", "secret")
    cli("profile", "create", "prod", "-b", nobody, "--sasl-user", "ann")

    assert (
        "another address"
        in cli("doctor", "--profile", "prod", "--connect-to", f"{nobody}={nobody}", code=2).err
    )


def test_the_mirror_takes_its_source_from_a_read_only_profile(cli, servers, broker, topic):
    broker.produce(topic, "copied")
    cli("profile", "create", "prod", "-b", servers, "--read-only")

    with Broker() as target:
        cli("mirror", "copy", "--from", "prod", "-t", topic, "-b", target.bootstrap_servers)

        assert "copied\n" == cli("consume", topic, "-e", "-b", target.bootstrap_servers).out


def test_a_folder_does_not_hide_the_mirrors_profile_and_a_file_that_does_is_reported(
    cli, servers, topic, nobody, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    cli("profile", "create", "shop", "-b", servers)
    cli("profile", "create", "prod", "-b", nobody)
    (tmp_path / "shop").mkdir()
    (tmp_path / "prod").write_text(f"bootstrap.servers={servers}\n")

    with Broker() as target:
        by_profile = cli("mirror", "status", "--from", "shop", "-b", target.bootstrap_servers)
        by_file = cli("mirror", "status", "--from", "prod", "-b", target.bootstrap_servers)

    assert (True, False) == (topic in by_profile.out, "overrides" in by_profile.err)
    assert (True, True) == (topic in by_file.out, "the file ./prod overrides profile prod" in by_file.err)


def test_tab_completes_profiles_and_their_topics(cli, servers, topic, monkeypatch):
    monkeypatch.setattr("kbroker.cli.completion.RESPONSE_SECONDS_MAX", LIMIT_S)
    cli("profile", "create", "test", "-b", servers)

    def offers(*words):
        return [
            each.value
            for each in ShellComplete(main, {}, "kbroker", "").get_completions([*words[:-1]], words[-1])
        ]

    assert ["test"] == offers("profile", "use", "t") == offers("topic", "list", "--profile", "")
    assert topic in offers("topic", "describe", "--profile", "test", "")
    assert [] == offers("topic", "describe", "--profile", "test", "--tls", "")


# -- read-only


@pytest.fixture
def read_only(cli, broker, servers, topic):
    """A current read-only profile, and a topic with a record and a group."""
    broker.produce(topic, "kept", partition=0)
    cli("group", "reset-offsets", topic, "--topic", topic, "--to", "0", "--execute", "-b", servers)
    cli("profile", "create", "prod", "-b", servers, "--read-only", "--use")


@pytest.mark.usefixtures("read_only")
@pytest.mark.parametrize(
    "line",
    [
        "produce {}",
        "produce {} --acks 0",
        "consume {} -e --group other",
        "topic create new",
        "topic delete {} --yes",
        "topic alter {} -p 4",
        "topic delete-records {} --before end",
        "config set topic {} segment.ms=1000000",
        "group reset-offsets {} --to end --execute",
        "group delete {}",
        "group delete-offsets {0} -t {0}",
        "quota set --user ann producer_byte_rate=1000",
        "acl allow ann read --topic {}",
        "user create ann",
        "cluster elect-leaders",
        "cluster balance",
        "cluster accept-loss",
        "backup now",
        "registry --port 0",
    ],
)
def test_a_read_only_profile_refuses_a_change(cli, topic, line):
    done = cli(*line.format(topic).split(), stdin=b"lost\n", code=1)

    assert "profile prod is read-only" in done.err
    assert "kept\n" == cli("consume", topic, "-e").out


@pytest.mark.usefixtures("read_only")
@pytest.mark.parametrize(
    "line",
    [
        "topic describe {}",
        "topic size {}",
        "topic delete-records {} --before end --dry-run",
        "group describe {}",
        "group reset-offsets {} --to end",
        "config get topic {}",
        "transaction find-hanging",
        "cluster status",
        "mirror status",
        "export -",
        "doctor",
    ],
)
def test_a_read_only_profile_reads_and_previews(cli, topic, line):
    cli(*line.format(topic).split())


@pytest.mark.parametrize(
    "line",
    [
        "kbroker.readonly=true",
        "read-only=true",
        "kbroker.read.only=yes",
        "kbroker.read.only=true # prod",
        "kbroker.raed.only=true",
    ],
)
def test_a_mistyped_read_only_does_not_allow_changes(cli, folder, servers, line):
    cli("profile", "create", "prod", "-b", servers)
    with (folder / "prod.properties").open("a") as file:
        file.write(line)

    assert "kbroker.read.only" in cli("topic", "create", "never", "--profile", "prod", code=1).err


@pytest.mark.slow
def test_a_read_only_profile_checks_schemas_and_changes_none(cli, broker, servers, tmp_path):
    (file := tmp_path / "a.avsc").write_text('"string"')
    with SchemaRegistry(broker, topic="_schemas-of-profiles") as registry:
        cli("profile", "create", "admin", "-b", servers, "--schema-registry", registry.url)
        cli(
            "profile",
            "create",
            "prod",
            "-b",
            servers,
            "--schema-registry",
            registry.url,
            "--read-only",
            "--use",
        )
        done = cli("schema", "register", "a", file, "--profile", "admin")
        assert f"on schema registry {registry.url} (from profile admin)\n" == done.err

        cli("schema", "check", "a", file)
        for words in (
            ["register", "b", file],
            ["delete", "a"],
            ["compatibility", "--level", "none"],
            ["id-floor", 9],
        ):
            assert "profile prod is read-only" in cli("schema", *words, code=1).err
        assert ["a"] == [row[0] for row in cli("schema", "list").rows]


@pytest.mark.slow
@pytest.mark.usefixtures("read_only")
def test_the_console_shows_its_profile_and_changes_nothing_with_a_read_only_one(broker, topic):
    with console(None) as running:
        visitor = Visitor.with_link(running.link)

        assert "prod read-only" in visitor.get("/topics").text
        refused = visitor.get(f"/topics/{topic}/delete")
        record = visitor.get(f"/topics/{topic}/records/0/0")

    assert (403, True) == (refused.status, "rofile prod is read-only" in refused.text)
    assert "--profile prod" in record.text
    assert b"kept" in run_command_of(record)


# -- init and the fixtures


def test_init_creates_a_profile_only_on_request_and_does_not_make_it_current(cli, folder, tmp_path):
    assert "kbroker profile create one --command-config" in cli("init", tmp_path / "one").err
    assert [] == cli("profile", "list").rows

    cli("init", tmp_path / "two", "--secure", "--port", 9100, "--profile", "shop")

    assert [["shop", "no", "localhost:9100", "-", "no"]] == cli("profile", "list").rows
    assert "admin" == settings_in(folder, "shop").sasl.user
    assert "nothing was written" in cli("init", tmp_path / "three", "--profile", "shop", code=1).err


@pytest.mark.slow
@pytest.mark.parametrize("fixture", ["kafka_broker", "kafka_broker_factory"])
def test_the_fixtures_turn_the_users_profiles_off(cli, nobody, tmp_path, fixture):
    cli("profile", "create", "prod", "-b", nobody, "--use")
    (tmp_path / "test_app.py").write_text(
        "import subprocess, sys\n"
        f"def test_app({fixture}):\n"
        "    done = subprocess.run([sys.executable, '-m', 'kbroker', 'profile', 'print'], capture_output=True)\n"
        "    assert b'no current profile' in done.stderr\n"
    )

    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, timeout=LIMIT_S
    )

    assert 0 == done.returncode, done.stdout


def test_a_connection_without_a_login_names_the_profile_of_its_address(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", "secret")
    options = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
    with Broker(options | {"kbroker.sasl.users": "ann=secret"}) as secured:
        address = "-b", secured.bootstrap_servers
        cli("profile", "create", "shop", *address, "--sasl-user", "ann")

        assert cli("topic", "list", *address, code=1).err.endswith(". Connect with --profile shop\n")


def test_a_result_names_only_the_first_address_of_a_profile(cli, folder):
    cli("profile", "create", "three", "-b", "a:1,b:1,c:1")

    assert "cluster a:1,... (from profile three)" == settings_in(folder, "three").target
