"""`kbroker trash` with ACLs."""

import re
import shlex

import pytest

from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.inside import Broker
from tests.support.trashing import OPTIONS, commands_in, contents, filled, overrides

pytestmark = pytest.mark.slow


@pytest.fixture
def broker(request):
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
        "kbroker.audit.log": "off",
        "allow.everyone.if.no.acl.found": getattr(request, "param", False),
    }
    with Broker(AUTHORIZER | OPTIONS | options) as running:
        yield running


@pytest.fixture
def run(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    return lambda user, line, **expected: cli(*shlex.split(line), "--sasl-user", user, **expected)


@pytest.fixture
def follow(as_administrator):
    """Run the commands that a refusal proposes, and return the refusal."""

    def follow(done):
        for words in commands_in(done.err) + list(
            map(shlex.split, re.findall("`kbroker (acl .*?)`", done.err))
        ):
            as_administrator(words)
        return done.err

    return follow


def test_a_restore_names_each_missing_permission_and_what_the_acls_hide(broker, run, follow):
    before = filled(broker, max_message_bytes=123456)
    broker.commit_offsets("g", "t", {0: 1})
    broker.delete_topic("t")
    run("admin", "acl allow anne alter --cluster")
    run("admin", "acl allow anne describe --topic t")
    run("admin", "acl allow anne all --topic u")

    assert "does not have READ on the topic t" in follow(run("anne", "trash restore t --as u", code=1))
    hidden = follow(run("anne", "trash restore t --as u", code=1))
    assert ("configs are missing" in hidden, "groups that you may not describe" in hidden) == (True, True)
    run("admin", "acl allow anne describe --group g")
    assert "READ on the group g" in follow(run("anne", "trash restore t --as u", code=1))
    assert [] == [each for each in broker.topics() if not each.startswith("__")]
    run("anne", "trash restore t --as u")

    assert (before, {"max.message.bytes": "123456"}) == (contents(broker, "u"), overrides(broker, "u"))
    assert {("u", 0): 1} == broker.committed_offsets("g")
    assert "acl allow User:anne delete --topic t" in follow(run("anne", "trash purge t --yes", code=1))
    run("anne", "trash purge t --yes")


def test_a_topic_without_its_configs_has_its_retention_suspended(broker, run):
    filled(broker, retention_ms=-1)
    broker.delete_topic("t")
    for line in ("alter --cluster", "read --topic t", "all --topic u"):
        run("admin", f"acl allow anne {line}")

    assert "configs are missing" in run("anne", "trash restore t --as u --allow-partial").out
    assert {"kbroker.retention.suspended": "true"} == overrides(broker, "u")


def test_a_deny_must_also_apply_to_another_name_and_to_the_interim_topic(broker, run, follow):
    before = filled(broker)
    broker.delete_topic("t")
    broker.produce("t", "new")
    run("admin", "acl deny anne read --topic t")
    run("admin", "acl deny bob read --topic t --prefixed")

    for options, name in (("--as t2", "t2"), ("--replace", "t-interim")):
        refusal = follow(run("admin", f"trash restore t {options}", code=1))
        assert f"{name} would be less protected than t" in refusal
        assert ("User:anne" in refusal, "User:bob" in refusal) == (True, False)
        assert name not in broker.topics()
        run("admin", f"trash restore t {options}")

    assert before == contents(broker) == contents(broker, "t2")


@pytest.mark.parametrize("user", ["admin", "anne"])
@pytest.mark.parametrize("broker", [True], indirect=True)
def test_a_name_without_acls_is_refused_if_it_is_open_to_everyone(broker, run, follow, user):
    for name in ("t", "public"):
        filled(broker, name)
        broker.delete_topic(name)
    run("admin", "acl allow anne all --topic t")
    run("admin", "acl allow anne alter --cluster")
    run(user, "trash restore public --as other")

    assert "because it has no ACL" in follow(run(user, "trash restore t --as u", code=1))
    run(user, "trash restore t --as u")


def test_a_name_that_an_acl_opens_to_everyone_is_refused_unless_the_original_was_open(broker, run):
    filled(broker)
    broker.delete_topic("t")
    run("admin", "acl allow '*' read --topic public. --prefixed")

    assert "everyone could read it" in run("admin", "trash restore t --as public.t", code=1).err
    run("admin", "trash restore t --as u")
    run("admin", "acl allow '*' all --topic t")
    run("admin", "trash restore t --as public.t")
