"""A proposed command can be pasted: it names its cluster, quotes its words and has no secret."""

import re
import shlex
from collections import defaultdict
from pathlib import Path

import pytest

from kbroker.cli.connecting.client_settings import build_settings, settings_of_profile
from kbroker.cli.connecting.profiles import Choice, Profiles, choose
from kbroker.testing import Broker

OF_FILE = {"file": Path("my file"), "properties": {"bootstrap.servers": "a:1"}}


def commands_of(**given):
    nothing = dict.fromkeys(["bootstrap", "ca", "cert", "key"]) | {
        "properties": {},
        "environment": {"KBROKER_PROFILE": ""},
    }
    return build_settings(**nothing | {"tls": False} | given).commands


@pytest.mark.parametrize(
    ("given", "own", "administrator"),
    [
        ({}, "", ""),
        ({"bootstrap": "a:1", "by_variable": True}, "", ""),
        ({"bootstrap": "a:1", "tls": True}, " -b a:1 --tls", " -b a:1 --command-config ADMIN_FILE"),
        (
            {"bootstrap": "a:1", "sasl_user": "app", "environment": {"KBROKER_PASSWORD": "secret"}},
            " -b a:1 --sasl-user app",
            " -b a:1 --command-config ADMIN_FILE",
        ),
        ({"properties": {"bootstrap.servers": "a:1"}}, " -b a:1", " -b a:1"),
        (OF_FILE, " --command-config 'my file'", " -b a:1"),
        (
            OF_FILE | {"environment": {"KBROKER_BOOTSTRAP": "b:2"}},
            " -b a:1 --command-config 'my file'",
            " -b a:1",
        ),
    ],
)
def test_a_proposal_repeats_the_connection_and_leaves_the_login_out_for_an_administrator(
    given, own, administrator
):
    commands = commands_of(**given)

    assert f"kbroker acl list{own}" == commands.line("acl list")
    assert f"kbroker acl list{administrator}" == commands.for_administrator.line("acl list")


def test_a_proposal_repeats_a_typed_profile(tmp_path):
    (file := tmp_path / "prod.properties").write_text("bootstrap.servers=a:1\n")

    commands = settings_of_profile(Choice("prod", file, is_typed=True)).commands

    assert "kbroker group delete 'a b' --profile prod" == commands.line("group delete", "a b")


def test_a_proposal_repeats_the_profile_of_a_variable_that_overrides_the_current_profile(tmp_path):
    profiles = Profiles(home := {"XDG_CONFIG_HOME": str(tmp_path)})
    profiles.save("prod", {"bootstrap.servers": "a:1"})
    profiles.save("test", {"bootstrap.servers": "b:2"})
    profiles.set_current("prod")

    by_name = settings_of_profile(
        choose(defaultdict(lambda: None), home | {"KBROKER_PROFILE": "test"})
    ).commands

    assert "kbroker acl list --profile test" == by_name.line("acl list")


def test_an_argument_that_looks_like_an_option_comes_last():
    line = commands_of(bootstrap="a:1").line("topic alter", "-x", options=["-p", "2"])

    assert "kbroker topic alter -p 2 -b a:1 -- -x" == line


@pytest.mark.slow
def test_the_pasted_proposals_of_apply_leave_the_default_cluster_unchanged(cli, topic, tmp_path):
    (file := tmp_path / "kafka.yaml").write_text(
        f"topics: [{{name: {topic}}}]\nquotas: [{{entity: {{user: a b}}, limits: {{producer_byte_rate: 1MB}}}}]"
    )
    with Broker() as other:
        named = "-b", other.bootstrap_servers
        other.create_topic(topic)
        cli("quota", "set", "--user", "a b", "consumer_byte_rate=1MB", *named)
        for connection in (), named:
            cli("topic", "alter", topic, "-c", "segment.ms=1h", *connection)

        proposals = re.findall("`kbroker (.*?)`", cli("apply", file, *named).err)
        for proposal in proposals:
            cli(*shlex.split(proposal))

        assert 2 == len(proposals)
        cli("apply", file, "--check", *named)
    assert "3600000\n" == cli("config", "get", "topic", topic, "segment.ms").out


@pytest.mark.parametrize(
    ("name", "issuing"), [("broker-2", "broker a.example 10.0.0.1 --node-id 2"), ("ann", "client ann")]
)
def test_renewing_a_revoked_certificate_proposes_the_command_for_a_new_one(cli, tmp_path, name, issuing):
    folder = "--dir", tmp_path / "my certs"
    for line in "authority", issuing, f"revoke {name}":
        cli("certs", *line.split(), *folder)

    proposal = cli("certs", "renew", name, *folder, code=1).err.split("`")[1]

    assert f"kbroker certs {issuing} --force --dir '{folder[1]}'" == proposal
    cli(*shlex.split(proposal)[1:])
    cli("certs", "renew", name, *folder)
