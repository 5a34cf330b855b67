"""`kbroker apply` against a broker with logins and ACLs, and a schema registry."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from kbroker.cli.common import Session
from kbroker.client.admin import topics_and_configs
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.topics import CreateTopicsRequest, DeleteTopicsRequest
from kbroker.provisioning import applying, provisioner, subjects
from kbroker.testing import Broker, Cluster, SchemaRegistry
from tests.support.acls import AUTHORIZER, PASSWORD, allow
from tests.support.failed_jobs import FailedJobs
from tests.support.failing_requests import Failure, How, each_failure
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_share import REJECT
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow

# Each test has its own prefix in place of "shop.".
FILE = """\
prefixes: [shop.]
topics:
  - {name: shop.orders, partitions: 2, configs: {retention.ms: 7d}}
  - {name: shop.old}
groups:
  - {name: shop.jobs, configs: {share.auto.offset.reset: earliest}}
users:
  - {name: shop.web, password_env: WEB_PASSWORD}
acls:
  - {principal: "User:shop.web", operations: [produce], topic: shop.orders}
  - {principal: "User:shop.web", operations: [consume], topic: shop.orders}
  - {principal: "User:guest", operations: [all], topic: shop.orders, deny: true}
quotas:
  - {entity: {user: shop.web}, limits: {producer_byte_rate: 1MiB, consumer_byte_rate: 2MiB}}
schemas:
  - {subject: shop.orders-value, schema: '["null", "Id"]', references: [{name: Id, subject: shop.id}]}
  - {subject: shop.id, schema: '{"type": "fixed", "name": "Id", "size": 8}', compatibility: full}
"""
EMPTY = "prefixes: [shop.]\ntopics: []\ngroups: []\nusers: []\nacls: []\nquotas: []\nschemas: []\n"
NO_TOPICS = "prefixes: [shop.]\ntopics: []\n"
DEAD_LETTERS = """\
topics: [{name: dlq.shop.jobs, configs: {errors.deadletterqueue.group.enable: true}}]
groups: [{name: shop.jobs, configs: {errors.deadletterqueue.topic.name: dlq.shop.jobs}}]
"""
CI = "users: [{name: shop.ci, password_env: KBROKER_PASSWORD}]"
CHANGES = 11
ALL_FLAGS = "--prune", "--allow-delete", "--allow-wider-access"

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def sasl_address():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture(scope="module")
def broker(sasl_address):
    options = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://{sasl_address}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512",
        "kbroker.sasl.users": f"admin={PASSWORD}",
        "super.users": "User:ANONYMOUS;User:admin",
        "connection.failed.authentication.delay.ms": 0,
        "kbroker.audit.log": "off",
    }
    with Broker(AUTHORIZER | options) as running:
        yield running


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker.bootstrap_servers.split(",")[0]) as running:
        yield running


@pytest.fixture
def shop():
    return f"shop{next(_numbers)}."


@pytest.fixture
def applied(cli, registry, sasl_address, shop, tmp_path, monkeypatch):
    """Run the command on a file with this text. The result has "shop." for the test's prefix again."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    monkeypatch.setenv("WEB_PASSWORD", "first secret")

    def run(text, *options, code=0, user="admin", command="apply"):
        Path("kafka.yaml").write_text(text.replace("shop.", shop))
        login = ("-b", sasl_address, "--sasl-user", user.replace("shop.", shop)) if user else ()
        done = cli(command, "kafka.yaml", *login, "--schema-registry", registry.url, *options, code=code)
        assert "secret" not in done.out + done.err
        done.out, done.err = done.out.replace(shop, "shop."), done.err.replace(shop, "shop.")
        return done

    return run


def without(text, *parts):
    return "".join(line for line in text.splitlines(True) if not any(part in line for part in parts))


def actions(done):
    return [" ".join(row[:3]) for row in done.rows]


def test_a_check_changes_nothing_a_run_makes_all_and_a_second_run_nothing(applied, cli, shop):
    checked = applied(FILE, "--check", code=1)
    assert f"differs from the file: {CHANGES} changes to make" in checked.err

    assert checked.out == applied(FILE).out

    topic = [
        "create",
        "topic",
        "shop.orders",
        "partitions=2 replication_factor=1 retention.ms=604800000",
        "-",
        "-",
    ]
    assert topic in checked.rows
    assert "604800000\n" == cli("config", "get", "topic", f"{shop}orders", "retention.ms").out
    [reference] = cli("schema", "show", f"{shop}orders-value", "-o", "json").json["references"]
    assert {"name": "Id", "subject": f"{shop}id", "version": 1} == reference
    again = applied(FILE, "--prune", "-o", "json")
    assert {"applied": False, "remaining": [], "losses": [], "warnings": [], "changes": []} == again.json
    assert "matches the file" in applied(FILE, "--check").err


def following(broker, shop, *, asks=True):
    resources = [
        DescribeConfigsResource(resource_type=topics_and_configs.TOPIC, resource_name=shop + name)
        for name in "abcd"
    ]
    request = DescribeConfigsRequest(resources=resources, include_follows_cluster=asks)
    with RawClient(address_of(broker.bootstrap_servers.split(",")[0])) as client:
        results = client.ask(request, 4).results
    return [each.resource_name.removeprefix(shop) for each in results if each.follows_cluster]


def test_a_declared_replication_factor_stops_following_the_cluster(applied, broker, shop):
    applied("topics: [{name: shop.a}, {name: shop.b}, {name: shop.c}, {name: shop.d, replication_factor: 1}]")
    declared = "topics: [{name: shop.a, replication_factor: 1}, {name: shop.b}, {name: shop.c, replication_factor: 1}]"
    for option in "--check", "--dry-run", "--dev":
        applied(declared, option)
    assert (["a", "b", "c"], []) == (following(broker, shop), following(broker, shop, asks=False))

    assert "warning" not in applied(declared).err

    assert ["b"] == following(broker, shop)


def test_a_user_who_cannot_fix_a_declared_replication_factor_is_warned(applied, broker, shop):
    rights = 'acls: [{principal: "User:shop.ci", operations: [describe, describe_configs], topic: shop.a}]'
    applied(f"topics: [{{name: shop.a}}]\n{CI}\n{rights}")
    declared = "topics: [{name: shop.a, replication_factor: 1}]"

    assert "as a user with ALTER on the cluster" in " ".join(applied(declared, user="shop.ci").err.split())
    applied(declared)

    assert "warning" not in applied(declared, user="shop.ci").err


def test_an_acl_that_is_removed_from_the_file_is_drift_until_it_is_pruned(applied, cli, shop):
    applied(FILE)
    revoked = without(FILE, "consume]")

    assert "READ on LITERAL TOPIC shop.orders is not in the file, but is kept" in applied(revoked).err
    applied(revoked, "--check", code=1)
    applied(revoked, "--prune")

    assert ["WRITE"] == [row[3] for row in cli("acl", "list", f"{shop}web").rows]
    applied(revoked, "--check")


def test_deletions_wait_for_their_flags_and_leave_other_names_alone(applied, broker, cli, shop):
    applied("topics: [{name: other-shop.orders}]")
    before = cli("export").out, cli("schema", "list").out
    applied(FILE)
    broker.produce(f"{shop}old", "a", "b")

    refused = applied(EMPTY, "--prune", code=1)
    assert "topic shop.old: about 2 records will be deleted" in refused.err
    assert "needs --allow-delete and --allow-wider-access" in refused.err
    assert "needs --allow-wider-access" in applied(EMPTY, "--prune", "--allow-delete", code=1).err
    applied(FILE, "--check")

    applied(EMPTY, *ALL_FLAGS)
    assert before == (cli("export").out, cli("schema", "list").out)


def test_configs_and_limits_that_the_file_lacks_are_unset_by_pruning(applied):
    applied(FILE)
    fewer = FILE.replace(", configs: {retention.ms: 7d}", "").replace(", consumer_byte_rate: 2MiB", "")

    assert "2 other differences" in applied(fewer, "--check", code=1).err
    assert ["retention.ms=<default>", "producer_byte_rate=1048576 consumer_byte_rate=<default>"] == [
        row[3] for row in applied(fewer, "--prune").rows
    ]
    applied(fewer, "--check")


def test_a_shorter_retention_of_a_topic_with_records_needs_the_flag(applied, broker, shop):
    applied(FILE)
    broker.produce(f"{shop}orders", "a")

    assert "from 7 d to 1 h" in applied(FILE.replace("7d", "1h"), "--yes", code=1).err
    applied(FILE, "--check")
    assert ["alter topic shop.orders"] == actions(applied(FILE.replace("7d", "1h"), "--allow-delete"))


def test_a_changed_password_is_found_by_a_login_and_set(applied, cli, sasl_address, shop, monkeypatch):
    applied(FILE)
    monkeypatch.setenv("WEB_PASSWORD", "second secret")

    assert "cannot be compared with the stored password" in applied(FILE, user=None).err
    assert ["alter user shop.web"] == actions(applied(FILE))

    monkeypatch.setenv("KBROKER_PASSWORD", "second secret")
    assert f"{shop}orders" in cli("topic", "list", "-b", sasl_address, "--sasl-user", f"{shop}web").out
    assert ["alter user shop.web"] == actions(applied(FILE, "--reset-passwords", user=None))


def test_only_a_check_does_without_a_password(applied, monkeypatch):
    applied(FILE)
    monkeypatch.delenv("WEB_PASSWORD")

    assert "not compared: the variable WEB_PASSWORD is not set" in applied(FILE, "--check").err
    assert "line 8: user shop.web has no password" in applied(FILE, code=1).err


def test_the_user_who_runs_it_is_not_locked_out(applied, cli, shop, monkeypatch):
    applied(CI)
    cli("acl", "allow", f"{shop}ci", "all", "--cluster")
    cli("acl", "allow", f"{shop}ci", "all", "--topic", shop, "--prefixed")
    file = "prefixes: [shop.]\ntopics: [{name: shop.a}]\nusers: []\nacls: []\n"
    denial = file.replace(
        "acls: []", 'acls: [{principal: "User:*", operations: all, topic: shop.a, deny: true}]'
    )
    password = file.replace("users: []", "users: [{name: shop.ci, password_env: WEB_PASSWORD}]")

    assert ["create topic shop.a"] == actions(applied(file, *ALL_FLAGS, user="shop.ci"))
    assert "line 4: the ACL DENY User:*" in applied(denial, user="shop.ci", code=1).err
    assert "would lock out user shop.ci" in applied(password, user="shop.ci", code=1).err
    assert 1 == len(applied(denial).rows)


@pytest.mark.parametrize(
    "right, wrong, words",
    [
        ("7d", "a week", "line 3: topic shop.orders was rejected"),
        ("7d", "1y", "a duration such as 7d"),
        ("retention.ms: 7d", "replication.factor: 1", "set the topic's `replication_factor` field"),
        ("subject: shop.id}", "subject: shop.orders-value}", "its own subject among its references"),
        ("partitions: 2", "replication_factor: 3", "--replication-factor 1"),
        ("earliest", "first", "line 6: group shop.jobs was rejected"),
        ('"Id"]', '"Other"]', "line 16: schema shop.orders-value is invalid"),
        ("subject: shop.id}", "subject: absent}", "line 16: schema shop.orders-value was rejected"),
    ],
)
def test_an_entry_that_is_refused_is_named_before_anything_changes(applied, right, wrong, words):
    assert words in applied(FILE.replace(right, wrong), code=1).err
    assert CHANGES == len(applied(FILE, "--check", code=1).rows)


@pytest.mark.parametrize("command", ["apply", "import"])
def test_a_schema_outside_the_work_tree_needs_the_flag(applied, tmp_path, monkeypatch, command):
    (tmp_path / "project/.git").mkdir(parents=True)
    (tmp_path / "id.avsc").write_text('"long"')
    monkeypatch.chdir(tmp_path / "project")
    text = "schemas: [{subject: shop.id, file: ../id.avsc}]"

    assert "pass --allow-outside-schemas" in applied(text, command=command, code=1).err
    applied(text, "--allow-outside-schemas", command=command)


@pytest.mark.parametrize("is_first_version", [True, False])
@pytest.mark.parametrize(
    ("entries", "words"),
    [
        (
            "{subject: shop.id, file: login.json, type: avro}",
            'login.json, line 1, column 1: "type" is missing',
        ),
        ("{subject: shop.id, file: login.json, type: protobuf}", "login.json, line 1: the syntax is wrong"),
        (
            "{subject: shop.login, file: login.json, type: json}, {subject: shop.id, type: json, "
            """schema: '{"$ref": "login#/auth"}', references: [{name: login, subject: shop.login}]}""",
            "its text, line 1, column 1: it has a schema that is not an object",
        ),
    ],
)
def test_an_error_about_the_file_of_a_schema_gives_the_place_and_quotes_nothing(
    applied, entries, words, is_first_version
):
    if not is_first_version:
        applied("""schemas: [{subject: shop.id, schema: '"long"'}]""")
    Path("login.json").write_text('{"auth": "secret", "required": []}')

    refused = applied(f"schemas: [{entries}]", "--check", code=1)

    assert words in refused.err
    assert '"auth"' not in refused.err


def test_the_check_of_a_schema_quotes_no_file_that_a_link_in_a_work_tree_leads_to(applied, cli, shop):
    applied("""schemas: [{subject: shop.id, schema: '"long"'}]""")
    Path(".git").mkdir()
    Path("login.json").write_text('{"auth": "secret"}')
    Path("id.avsc").symlink_to("login.json")

    for command in ("check", "register"):
        refused = cli("schema", command, f"{shop}id", "id.avsc", code=1).err
        assert 'id.avsc, line 1, column 1: "type" is missing' in refused
        assert "secret" not in refused
    assert "secret" in cli("schema", "check", f"{shop}id", "login.json", "--type", "avro", code=1).err


def test_new_schemas_that_share_too_much_text_are_refused(applied, monkeypatch):
    monkeypatch.setattr(subjects, "PARSED_CHARACTERS_MAX", 60)

    assert "Add the schemas in several runs" in applied(FILE, code=1).err


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_a_signal_ends_the_command_while_it_does_not_await(process, tmp_path, number, code):
    os.mkfifo(tmp_path / "password")
    (tmp_path / "kafka.yaml").write_text("users: [{name: ann, password_file: password}]")
    running = process("apply", tmp_path / "kafka.yaml", "--check")

    def opened():
        with suppress(OSError):  # until the command reads
            return os.open(tmp_path / "password", os.O_WRONLY | os.O_NONBLOCK)

    with open(eventually(opened), "wb"):
        # A signal that arrives just before the read is handled only when a further one interrupts that.
        eventually(lambda: running.send_signal(number) or has_ended(running))

    assert (b"", b"") == running.communicate()
    assert running.returncode in (code, -number)


WAITS_FOR_A_THREAD = """
import asyncio, os, signal, time, click
from kbroker.cli import common

def stuck():
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(600)

@click.command()
@common.remote
@common.interruptible
async def verb(session):
    await asyncio.to_thread(stuck)

common.CLEANUP_SECONDS_MAX = 0.05
verb([])
"""


def test_a_signal_ends_the_command_while_a_thread_is_stuck():
    assert 143 == subprocess.run([sys.executable, "-c", WAITS_FOR_A_THREAD], timeout=LIMIT_S).returncode


def has_ended(running):
    with suppress(subprocess.TimeoutExpired):
        running.wait(2)
    return running.returncode is not None


def test_a_new_version_of_a_schema_must_be_compatible_and_an_earlier_one_is_drift(applied):
    file = "schemas: [{subject: shop.a, schema: '\"int\"'}]"
    applied(file)

    assert "is not compatible" in applied(file.replace("int", "string"), code=1).err
    assert ["alter schema shop.a"] == actions(applied(file.replace("int", "long")))
    assert "the latest version is 2" in applied(file, "--check", code=1).err


BEFORE = """\
prefixes: [shop.]
topics:
  - {name: shop.kept, configs: {retention.ms: 7d}}
  - {name: shop.old1}
  - {name: shop.old2}
groups: [{name: shop.old, configs: {share.auto.offset.reset: earliest}}]
users: [{name: shop.old, password_env: WEB_PASSWORD}]
acls:
  - {principal: "User:shop.old", operations: [read, write], topic: shop.kept}
  - {principal: "User:shop.old", operations: [read], topic: shop.kept, deny: true}
quotas: [{entity: {user: shop.old}, limits: {producer_byte_rate: 1MiB}}]
schemas: [{subject: shop.old, schema: '"int"'}]
"""
AFTER = """\
prefixes: [shop.]
topics:
  - {name: shop.kept, partitions: 2, configs: {retention.ms: 8d}}
  - {name: shop.new1}
  - {name: shop.new2}
groups: [{name: shop.new, configs: {share.auto.offset.reset: earliest}}]
users: [{name: shop.new, password_env: WEB_PASSWORD}]
acls:
  - {principal: "User:shop.new", operations: [read, write], topic: shop.kept}
  - {principal: "User:shop.new", operations: [read], topic: shop.kept, deny: true}
quotas: [{entity: {user: shop.new}, limits: {producer_byte_rate: 1MiB}}]
schemas: [{subject: shop.new, schema: '"int"', compatibility: full}]
"""


@pytest.mark.parametrize("command", ["apply", "import"])
def test_a_change_is_sent_again_after_a_retriable_error(applied, broker, shop, monkeypatch, command):
    monkeypatch.setattr(provisioner, "SETTLE_SECONDS", 0)

    with Failure(How.LOST, 1, only_changes=True) as failure:
        applied("topics: [{name: shop.orders}]", command=command)

    assert ("CreateTopics", True) == (failure.request, f"{shop}orders" in broker.topics())


@pytest.mark.parametrize(
    "how", [How.REJECTED, How.LOST, How.CUT_OFF, pytest.param(How.NO_RESPONSE, marks=pytest.mark.long)]
)
def test_a_run_that_fails_at_any_request_deletes_last_and_is_completed_by_the_next_run(
    applied, broker, shop, monkeypatch, how
):
    monkeypatch.setattr(provisioner, "SETTLE_SECONDS", 0)
    applied(BEFORE)
    plan = actions(applied(AFTER, "--prune", "--dry-run"))
    deletions = [each for each in plan if each.startswith("delete")]
    assert (21, 8) == (len(plan), len(deletions))

    only_changes = how is not How.REJECTED
    for failure in each_failure(how, only_changes=only_changes, not_retried=["AlterUserScramCredentials"]):
        with failure:
            done = applied(AFTER, *ALL_FLAGS, code=None)

        left = actions(remaining := applied(AFTER, "--prune", "--dry-run"))
        if done.code:
            assert (1, True, False) == (done.code, failure.may_end_command, "matches the file" in done.err)
            if "the changes are incomplete" in done.err:
                outcomes = re.findall("(?m)^(done|not done|possibly done): ", done.err)
                for row, outcome in zip(done.rows, outcomes, strict=True):
                    is_left = row[:4] in [each[:4] for each in remaining.rows]
                    assert outcome != ("done" if is_left else "not done"), row
            if left == plan:
                continue
            assert "the changes are incomplete" in done.err
            assert set(deletions) <= set(left) or set(left) <= set(deletions)
            assert not any("ALLOW" in each for each in left) or any("DENY" in each for each in left)
            assert left == actions(applied(AFTER, *ALL_FLAGS))
        else:
            assert ([], plan) == (left, actions(done))
        broker.delete_topic(f"{shop}kept")
        applied(BEFORE, *ALL_FLAGS)


def test_a_rejected_deletion_ends_the_run_after_its_batch_and_each_outcome_is_reported(
    applied, broker, shop, monkeypatch
):
    def fail_second_batch(request):
        failure.is_counting = failure.is_counting or isinstance(request, DeleteTopicsRequest)

    monkeypatch.setattr(topics_and_configs, "NAMES_PER_REQUEST", 2)
    topics = ", ".join(f"{{name: shop.{name}}}" for name in "abcde")
    applied(f"topics: [{topics}]\n{CI}")
    failure = Failure(How.REJECTED, 1, only_changes=True)
    failure.is_counting, failure.before = False, fail_second_batch

    with failure:
        done = applied(EMPTY, *ALL_FLAGS, code=1)

    assert [
        "done: delete topic shop.a",
        "done: delete topic shop.b",
        "done: delete topic shop.c",
        "not done: delete topic shop.d",
        "not done: delete topic shop.e",
        "not done: delete user shop.ci",
    ] == [line for line in done.err.splitlines() if "done: " in line]
    assert "the deletion of topic shop.d was rejected" in done.err
    assert [f"{shop}d", f"{shop}e"] == [each for each in broker.topics() if each.startswith(shop)]


def test_no_failed_request_lets_a_run_prune_a_dead_letter_topic_or_unannounced_records(
    applied, broker, shop, monkeypatch
):
    def produce_once(request):
        if isinstance(request, CreateTopicsRequest) and not request.validate_only:
            broker.produce(f"{shop}old", "a", partition=1)

    monkeypatch.setattr(provisioner, "SETTLE_SECONDS", 0)
    applied(DEAD_LETTERS.replace("dlq.shop.jobs", "dlq.shop.letters"))
    for failure in each_failure(How.REJECTED):
        broker.create_topic(f"{shop}old", 2)
        failure.before = produce_once
        with failure:
            done = applied("prefixes: [shop., dlq.shop.]\ntopics: [{name: shop.new}]", *ALL_FLAGS, code=None)

        left = {each.replace(shop, "") for each in broker.topics() if shop in each}
        assert "dlq.letters" in left
        assert (1, True) == (done.code, "old" in left) or "an unknown number of records" in done.err
        for name in left & {"old", "new"}:
            broker.delete_topic(f"{shop}{name}")

    assert "may have records by now. Nothing was deleted" in done.err


def test_a_change_without_effect_is_a_failure_and_nothing_is_deleted_after_it(
    applied, broker, shop, monkeypatch
):
    applied(FILE)
    apply = applying.apply

    async def swallowing(cluster, step, *rest):
        return await apply(cluster, step, *rest) if step.deletes else set()

    monkeypatch.setattr(applying, "apply", swallowing)
    monkeypatch.setattr(provisioner, "SETTLE_SECONDS", 0)

    assert "does not show it" in applied(FILE.replace("shop.old", "shop.new"), *ALL_FLAGS, code=1).err
    assert f"{shop}old" in broker.topics()


def test_a_topic_that_is_created_anew_while_the_question_is_open_stays(applied, broker, shop, monkeypatch):
    applied(FILE)

    def confirm(session, question):
        assert ("schema registry" in session.target, f"make 1 change, deleting topic {shop}old?") == (
            True,
            question,
        )
        broker.delete_topic(f"{shop}old")
        broker.create_topic(f"{shop}old")

    monkeypatch.setattr(Session, "will_ask", True)
    monkeypatch.setattr(Session, "confirm", confirm)

    assert "has changed since the plan" in applied(without(FILE, "shop.old"), *ALL_FLAGS, code=1).err
    assert f"{shop}old" in broker.topics()


@pytest.mark.parametrize("announced", [False, True])
def test_records_that_arrive_during_the_question_are_deleted_only_if_some_were_announced(
    applied, broker, shop, monkeypatch, announced
):
    applied("topics: [{name: shop.filled}, {name: shop.old}]")
    broker.produce(f"{shop}filled", "a")
    if announced:
        broker.produce(f"{shop}old", "a")
    monkeypatch.setattr(Session, "will_ask", True)
    monkeypatch.setattr(Session, "confirm", lambda *_: broker.produce(f"{shop}old", "b"))

    done = applied(NO_TOPICS, *ALL_FLAGS, code=0 if announced else 1)

    assert (not announced,) * 2 == ("has changed since the plan" in done.err, f"{shop}old" in broker.topics())


def test_an_empty_topic_that_gets_records_during_the_other_changes_stays(applied, broker, shop, monkeypatch):
    applied("topics: [{name: shop.filled}, {name: shop.old}]")
    broker.produce(f"{shop}filled", "a")
    apply = applying.apply

    async def producing(*arguments):
        existing = await apply(*arguments)
        broker.produce(f"{shop}old", "a")
        return existing

    monkeypatch.setattr(applying, "apply", producing)

    done = applied("prefixes: [shop.]\ntopics: [{name: shop.new}]", *ALL_FLAGS, code=1)
    assert ("shop.old may have records" in done.err, True) == (True, f"{shop}old" in broker.topics())


@pytest.mark.parametrize("name", ["old", "unplanned"])
def test_a_topic_that_is_created_during_the_other_changes_is_not_deleted(
    applied, broker, shop, monkeypatch, name
):
    async def creating(cluster, step, *rest, apply=applying.apply):
        if not step.deletes:
            if name == "old":
                broker.delete_topic(f"{shop}old")
            broker.create_topic(f"{shop}{name}")
        return await apply(cluster, step, *rest)

    applied("topics: [{name: shop.old}]")
    monkeypatch.setattr(applying, "apply", creating)

    done = applied("prefixes: [shop.]\ntopics: [{name: shop.new}]", *ALL_FLAGS, code=1)

    assert f"another change is needed to match the file: delete topic shop.{name}" in done.err
    assert {f"{shop}new", f"{shop}{name}"} == {each for each in broker.topics() if each.startswith(shop)}


@pytest.mark.parametrize("meanwhile", ["becomes the last", "gets a neighbor"])
def test_no_acl_is_deleted_with_other_effects_than_the_plan_showed(
    applied, cli, shop, monkeypatch, meanwhile
):
    def listed():
        return {row[0] for row in cli("acl", "list").rows if f"{shop}a" in row}

    async def changing(cluster, step, *rest, apply=applying.apply):
        if not step.deletes and meanwhile == "becomes the last":
            await provisioner.acls.delete(cluster, [others])
        elif not step.deletes:
            await provisioner.acls.create(cluster, [old._replace(principal=f"User:{shop}late")])
        return await apply(cluster, step, *rest)

    old, others = (allow("READ", "TOPIC", f"{shop}a", user=user) for user in (f"{shop}old", "other"))
    for user in f"{shop}old", "other":
        cli("acl", "allow", user, "read", "--topic", f"{shop}a")
    monkeypatch.setattr(applying, "apply", changing)
    file = "prefixes: [shop.]\nprincipals: ['User:shop.*']\ntopics: [{name: shop.a}]\nacls: []"

    assert "another change is needed" in applied(file, "--prune", code=1).err
    assert (
        {old.principal} if meanwhile == "becomes the last" else {"User:other", f"User:{shop}late"}
    ) == listed()


@pytest.mark.parametrize("is_error", [False, True], ids=["silent leader", "error"])
def test_a_topic_whose_records_cannot_be_counted_is_not_taken_for_empty(
    applied, broker, shop, monkeypatch, is_error
):
    async def without_the_last(*arguments, known_offsets=provisioner.topics_and_configs.known_offsets):
        if is_error:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
        found = await known_offsets(*arguments)
        return {tp: offset for tp, offset in found.items() if tp[1] == 0}

    async def failing_afterwards(*arguments, apply=applying.apply):
        monkeypatch.setattr(provisioner.topics_and_configs, "known_offsets", without_the_last)
        return await apply(*arguments)

    applied("topics: [{name: shop.old, partitions: 2}]")
    monkeypatch.setattr(applying, "apply", failing_afterwards)

    done = applied("prefixes: [shop.]\ntopics: [{name: shop.new}]", *ALL_FLAGS, code=1)

    assert ("shop.old may have records" in done.err, f"{shop}old" in broker.topics()) == (True, True)
    assert "shop.old: an unknown number of records" in applied(NO_TOPICS, "--prune", "--dry-run").err


def test_a_topic_that_is_recreated_just_before_its_deletion_stays(applied, broker, shop, monkeypatch):
    async def recreating(*arguments, apply=applying.apply):
        broker.delete_topic(f"{shop}old")
        broker.produce(f"{shop}old", "a")
        return await apply(*arguments)

    applied("topics: [{name: shop.old}]")
    monkeypatch.setattr(applying, "apply", recreating)

    applied(NO_TOPICS, *ALL_FLAGS, code=1)

    assert [b"a"] == [each.value for each in broker.records(f"{shop}old")]


def test_a_preview_deletes_nothing_and_a_deletion_without_effect_is_a_failure(
    applied, broker, shop, monkeypatch
):
    async def skipping_the_last(cluster, step, changes, *rest, apply=applying.apply):
        return await apply(cluster, step, changes[:-1], *rest)

    applied("topics: [{name: shop.a}, {name: shop.b}]")
    broker.produce(f"{shop}b", "a")
    for preview, code in ("--dry-run", 0), ("--check", 1):
        assert "shop.b: about 1 record" in applied(NO_TOPICS, *ALL_FLAGS, preview, code=code).err
    monkeypatch.setattr(applying, "apply", skipping_the_last)
    monkeypatch.setattr(provisioner, "SETTLE_SECONDS", 0)

    assert (
        "accepted `delete topic shop.b`, but does not show it" in applied(NO_TOPICS, *ALL_FLAGS, code=1).err
    )


def test_only_the_changes_of_retention_that_lose_records_name_the_flag(applied, broker, shop):
    file = (
        "topics: [{name: shop.a, configs: {retention.ms: 7d}}, {name: shop.b, configs: {retention.ms: 7d}}]"
    )
    applied(file)
    broker.produce(f"{shop}a", "a")

    changes = applied(file.replace("7d", "1h"), "-o", "json", code=1).json["changes"]

    assert ["--allow-delete", None] == [change["needs"] for change in changes]


def test_a_dead_letter_topic_stays_as_long_as_a_group_of_any_file_has_it(applied, broker, shop):
    applied(DEAD_LETTERS)
    letters = "prefixes: [dlq.shop.]\ntopics: []\ngroups: []\n"

    for options in ((), ("--without", "groups")):
        assert "dead-letter topic of group shop.jobs" in applied(letters, *ALL_FLAGS, *options).err
        assert f"dlq.{shop}jobs" in broker.topics()

    both = letters.replace("[dlq.shop.]", "[dlq.shop., shop.]")
    assert ["alter group shop.jobs", "delete topic dlq.shop.jobs"] == actions(applied(both, *ALL_FLAGS))


def test_a_dead_letter_topic_that_is_missing_or_takes_no_letters_gets_a_warning(applied):
    group = without(DEAD_LETTERS, "topics:")
    warning = "topic dlq.shop.jobs does not exist or does not accept dead letters"

    assert warning in applied(group, "--check", code=1).err
    assert warning in applied(f"{group}topics: [{{name: dlq.shop.jobs}}]", "--check", code=1).err
    assert "warning" not in applied(DEAD_LETTERS).err
    assert "warning" not in applied(group.replace("name: shop.jobs", "name: shop.other")).err


def test_failed_jobs_that_wait_for_their_letters_are_given_up_only_with_the_flag(applied, broker, cli, shop):
    no_groups = "prefixes: [shop.]\ngroups: []"
    with FailedJobs(broker, f"{shop}jobs") as queue:
        pruned = applied("prefixes: [dlq.shop.]\ntopics: [{name: dlq.shop.jobs}]", "--prune")
        assert "Topic dlq.shop.jobs will no longer accept dead letters" in pruned.err
        assert "Group shop.jobs still exists" in applied(no_groups, "--prune", code=1).err
        queue.send(b"a")
        queue.member.take()
        queue.member.acknowledge((0, 0, REJECT))
        eventually(lambda: "could not be written" in cli("group", "resend", queue.name).err)

        refused = applied(no_groups, "--prune", code=1)

        assert "Group shop.jobs will discard 1 failed job" in refused.err
        assert ["alter group shop.jobs"] == actions(applied(no_groups, "--prune", "--allow-delete"))


def test_a_group_that_does_not_exist_loses_its_dead_letter_topic_without_the_flag(applied):
    applied(DEAD_LETTERS)

    assert (
        "cannot resend the failed jobs recorded in dlq.shop.jobs"
        in applied(DEAD_LETTERS.replace("dlq.", "dlq.2.")).err
    )
    assert ["alter group shop.jobs"] == actions(applied("prefixes: [shop.]\ngroups: []", "--prune"))


def test_a_topic_for_dead_letters_stays_if_the_groups_cannot_be_read(applied, broker, cli, shop):
    applied(DEAD_LETTERS + CI)
    cli("acl", "allow", f"{shop}ci", "all", "--topic", f"dlq.{shop}", "--prefixed")
    broker.create_topic(f"dlq.{shop}plain")

    done = applied("prefixes: [dlq.shop.]\ntopics: []", *ALL_FLAGS, user="shop.ci")

    assert ["delete topic dlq.shop.plain"] == actions(done)
    assert (
        "dlq.shop.jobs is not in the file, but is kept because a group may use it as a dead-letter topic. "
        "This cannot be checked, because the configs of some groups" in done.err
    )


@pytest.mark.parametrize("on_cluster, hidden", [("alter", "shop.:"), ("all", "shop.x:")])
def test_topics_that_the_login_may_not_describe_fail_a_check(applied, cli, shop, on_cluster, hidden):
    applied(f"topics: [{{name: shop.x}}]\n{CI}")
    cli("acl", "allow", f"{shop}ci", on_cluster, "--cluster")

    checked = applied(NO_TOPICS, "--prune", "--check", user="shop.ci", code=1)

    assert f"is not allowed to describe {hidden}" in checked.err
    assert "cannot be fully compared with the file" in checked.err
    assert "matches" not in applied(NO_TOPICS, "--prune", user="shop.ci").err


def test_topics_that_pruned_acls_make_visible_are_left_to_the_next_run(cli, tmp_path):
    (file := tmp_path / "kafka.yaml").write_text(f"{NO_TOPICS}acls: []")
    with Broker(
        AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": "off"}
    ) as is_open:
        is_open.create_topic("shop.x")
        there = "-b", is_open.bootstrap_servers
        cli("acl", "allow", "bob", "all", "--topic", "shop.", "--prefixed", *there)

        said = cli("apply", file, *ALL_FLAGS, *there, code=1).err

        assert "let this user see topics that were not in the plan, such as shop.x" in said
        assert "in the meantime" not in said
        assert ["delete topic shop.x"] == actions(cli("apply", file, *ALL_FLAGS, *there))


def test_the_registry_of_another_cluster_is_named_and_not_changed(applied, cli, registry, shop):
    applied("schemas: [{subject: shop.a, schema: '\"int\"'}]")
    Path("kafka.yaml").write_text(f"prefixes: [{shop}]\nschemas: []")
    with Broker() as other:
        command = "apply", "kafka.yaml", *ALL_FLAGS, "-b", other.bootstrap_servers

        assert "has no topic _schemas. Specify this cluster's registry" in cli(*command, code=1).err
        other.create_topic("_schemas")
        other.produce("_schemas", "no schema")
        assert "does not contain the registry's subject" in cli(*command, code=1).err
        assert f"{shop}a" in cli("schema", "list").out

        first, *_, warning, _ = cli(
            *command, "--check", "--schema-registry", registry.url, code=1
        ).err.splitlines()
        assert first.endswith(f"and schema registry {registry.url}")
        assert "seems to belong to another cluster" in warning


def test_no_subject_is_pruned_if_a_flag_replaces_only_the_brokers_of_the_variables(
    applied, cli, sasl_address, shop
):
    applied("schemas: [{subject: shop.a, schema: '\"int\"'}]")
    Path("kafka.yaml").write_text(f"prefixes: [{shop}]\nschemas: []")

    refused = cli("apply", "kafka.yaml", *ALL_FLAGS, "-b", sasl_address, "--sasl-user", "admin", code=1)

    assert "-b overrides only the brokers of KBROKER_BOOTSTRAP" in refused.err
    assert [f"delete schema {shop}a"] == actions(cli("apply", "kafka.yaml", *ALL_FLAGS))


def test_a_mistyped_denial_gets_the_names_of_the_file_as_hints(applied):
    file = """\
topics: [{name: shop.orders}]
users: [{name: shop.billing, password_env: WEB_PASSWORD}]
acls:
  - {principal: "User:shop.billing", operations: consume, topic: shop.orders}
  - {principal: "User:shop.billing", operations: produce, topic: shop., prefixed: true}
  - {principal: "User:shop.biling", operations: all, topic: shop.ordrs, deny: true}
"""
    user, topic = applied(file, "--check", "-o", "json", code=1).json["warnings"]

    assert re.fullmatch(
        r"a new DENY ACL may contain a typo, .*'shop.biling'.*did you mean shop.billing\?", user
    )
    assert re.fullmatch(
        r"a new DENY ACL may contain a typo, .*'shop.ordrs'.*did you mean shop.orders\?", topic
    )


def test_thousands_of_unknown_names_give_few_warnings_and_a_denial_comes_first(applied):
    acls = [{"principal": f"User:CN={n}", "operations": "read", "topic": f"shop.t{n}"} for n in range(5_000)]
    acls.append({"principal": "User:cn=4999", "operations": "read", "topic": "*", "deny": True})

    warnings = applied(json.dumps({"acls": acls}), "--check", "-o", "json", code=1).json["warnings"]

    assert (21, "the new ACLs contain more unknown names than are listed here") == (
        len(warnings),
        warnings[-1],
    )
    assert warnings[0].endswith("no other ACL refers to the user 'cn=4999': did you mean CN=4999?")


@pytest.mark.parametrize(
    "revoked",
    [
        ("allow", "describe-configs", "--group", "it's a $group"),
        ("deny", "all", "--topic", "other.", "--prefixed", "--host", "192.0.2.1"),
        ("allow", "alter", "--cluster"),
    ],
)
def test_the_advised_command_removes_just_the_acl_that_stays(applied, cli, shop, revoked):
    user = f"{shop}o'neil x"
    cli("acl", revoked[0], user, *revoked[1:])
    advised = applied(f'acls: [{{principal: "User:{user}", operations: read, topic: shop.a}}]').err
    [command] = re.findall("run `kbroker (.*)`", advised.replace("shop.", shop))
    cli("acl", revoked[0], user, *revoked[1:4], "--host", "192.0.2.9")

    assert 1 == len(cli(*shlex.split(command)).rows)
    assert ["*", "192.0.2.9"] == sorted(row[1] for row in cli("acl", "list").rows if row[0] == f"User:{user}")


def test_a_dry_run_shows_the_plan_with_its_flags_and_ends_with_0(applied):
    applied(FILE)

    done = applied(without(FILE, "shop.old"), "--prune", "--dry-run")

    assert ["delete topic shop.old"] == actions(done)
    assert "1 change to make; the plan needs --allow-delete" in done.err
    applied(FILE, "--check")


def test_an_interrupted_run_says_that_its_plan_is_half_applied(applied, monkeypatch):
    async def interrupted(*arguments):
        raise asyncio.CancelledError

    monkeypatch.setattr(applying, "apply", interrupted)

    assert f"the plan of {CHANGES} changes may be only partly applied" in applied(FILE, code=143).err


def test_a_login_that_only_reads_sees_a_match_and_drift(applied, cli, shop):
    file = without(FILE, "schemas", "subject").replace("prefixes", "principals: User:shop.web\nprefixes")
    applied(file)
    applied(CI.replace("shop.ci", "drift-shop.ci"))
    reading = "acl", "allow", f"drift-{shop}ci", "describe", "describe-configs"
    cli(*reading, "--topic", shop, "--group", shop, "--prefixed")
    cli(*reading, "--cluster")
    other = (
        file.replace("7d", "9d")
        .replace("shop.old", "shop.new")
        .replace("earliest", "latest")
        .replace("1MiB", "5")
    )

    assert "matches the file" in applied(file, "--check", user="drift-shop.ci").err
    done = applied(other, "--check", "--prune", user="drift-shop.ci", code=1)

    assert actions(applied(other, "--check", "--prune", code=1)) == actions(done)
    assert (
        "not be validated, because this user is not allowed to make them: group shop.jobs, topic shop.new"
        in done.err
    )


def test_a_topic_that_the_login_may_not_describe_is_not_shown_as_missing(applied):
    applied(f"topics: [{{name: shop.x}}]\n{CI}")

    done = applied("topics: [{name: shop.x}]", "--check", user="shop.ci", code=1)

    assert ([], True) == (done.rows, "is not allowed to describe shop.x" in done.err)


def test_the_commands_in_the_refusals_give_a_login_all_rights_that_it_needs(
    applied, as_administrator, shop, sasl_address
):
    file = without(FILE, "schemas", "subject").replace("users:\n", "users:\n  - shop.ci\n")
    applied(CI)
    commands = []

    for text in (
        file,
        without(file, "shop.old").replace("7d", "9d").replace("partitions: 2", "partitions: 3"),
    ):
        while (done := applied(text, *ALL_FLAGS, user="shop.ci", code=None)).code:
            advised = re.findall(
                "`kbroker (acl allow .*?)`", done.err.splitlines()[-1 - ("\non " in done.err)]
            )
            assert (True, True) == (bool(advised), set(advised).isdisjoint(commands)), done.err
            commands += advised
            for command in advised:
                as_administrator(shlex.split(command.replace("shop.", shop)))

    assert (
        f"acl allow User:shop.ci delete --topic shop. --prefixed -b {sasl_address} --command-config ADMIN_FILE"
        in commands
    )


def test_an_export_by_prefix_changes_nothing_when_it_is_applied(applied, cli, shop):
    applied(FILE)
    applied("topics: [{name: other-shop.orders}]")
    cli("quota", "set", "--user", f"{shop}web", "--default-client-id", "request_percentage=1.125")

    text = cli("export", "--prefix", shop).out.replace(shop, "shop.")

    assert ("retention.ms: 7d" in text, "other" in text, text.count("entity")) == (True, False, 2)
    again = applied(text, "--prune", "-o", "json").json
    assert ([], []) == (again["changes"], again["remaining"])


def test_an_export_by_prefix_leaves_out_the_sections_that_it_cannot_read_completely(
    applied, cli, sasl_address, shop
):
    applied(f"topics: [{{name: shop.a}}, {{name: shop.b}}]\n{CI}")
    cli("acl", "allow", f"{shop}ci", "describe", "--cluster")
    cli("acl", "allow", f"{shop}ci", "all", "--topic", f"{shop}a")

    done = cli("export", "--prefix", shop, "-b", sasl_address, "--sasl-user", f"{shop}ci")

    assert ["prefixes", "users", "acls"] == re.findall(r"^(\w+):", done.out, re.MULTILINE)
    assert ["topics", "quotas", "groups"] == re.findall(r"the section (\w+) is omitted", done.err)


def test_an_export_by_prefix_fails_if_it_can_read_no_section(applied, cli, sasl_address, shop):
    applied(CI)

    done = cli("export", "new.yaml", "--prefix", shop, "-b", sasl_address, "--sasl-user", f"{shop}ci", code=1)

    assert "nothing was exported" in done.err
    assert f"kbroker acl allow User:{shop}ci describe describe-configs --topic {shop}" in done.err
    assert not Path("new.yaml").exists()


def test_an_export_by_prefix_warns_of_a_prefix_that_nothing_has(applied, cli, shop):
    applied("topics: [{name: shop.a}]")

    done = cli("export", "--prefix", shop, "--prefix", "shpo.")

    assert ["shpo."] == re.findall(r"nothing in the file has the prefix (\S+)\. Check", done.err)


def test_a_later_file_replaces_single_configs_and_a_refusal_names_both_lines(applied, shop):
    Path("prod.yaml").write_text(f"topics:\n- {{name: {shop}orders, configs: {{segment.ms: 1h}}}}")

    created = "partitions=2 replication_factor=1 retention.ms=604800000 segment.ms=3600000"
    assert created in applied(FILE, "prod.yaml", "--dry-run").out
    refused = applied(FILE.replace("7d", "a week"), "prod.yaml", code=1).err
    assert "kafka.yaml: line 3 and prod.yaml: line 2: topic shop.orders was rejected" in refused


def test_acls_that_the_cluster_would_not_enforce_are_refused_before_anything_changes(
    applied, cli, monkeypatch
):
    async def ignore_the_last(cluster, wanted):
        return wanted[-1:]

    text = "topics: [{name: shop.a}]\nacls: [{principal: 'User:guest', operations: all, topic: shop.a, deny: true}]"
    monkeypatch.setattr(provisioner.acls, "ignored", ignore_the_last)
    assert "this cluster would ignore the ACL DENY" in applied(text, code=1).err

    with Broker() as without_authorizer:
        done = cli("apply", "kafka.yaml", "-b", without_authorizer.bootstrap_servers, code=1)

        assert ("would not enforce" in done.err, []) == (True, without_authorizer.topics())


def test_pruning_needs_a_prefix(applied):
    assert "add `prefixes: [PREFIX]`" in applied(without(FILE, "prefixes"), "--prune", code=1).err


def test_import_takes_the_same_file_and_apply_takes_an_export(applied, cli):
    assert f"{CHANGES} changes made" in applied(FILE, command="import").out
    applied(FILE, "--check")

    Path("export.json").write_text(cli("export").out)
    assert "matches the file" in cli("apply", "export.json", "--check").err


def test_the_json_schema_is_printed_without_a_file_or_a_cluster(cli, nobody):
    assert "topics" in json.loads(cli("apply", "--json-schema", "-b", nobody).out)["properties"]


def test_a_new_topic_is_created_with_the_replication_factor_of_the_file(cli, tmp_path):
    (file := tmp_path / "kafka.yaml").write_text("topics: [{name: orders, replication_factor: 1}]")
    with Cluster(2) as cluster:
        cli("apply", file, "-b", cluster.bootstrap_servers)

        described = cli("topic", "describe", "orders", "-b", cluster.bootstrap_servers, "-o", "json").json
        assert [1] == [len(each["replicas"]) for each in described["partitions"]]
        cluster.kill()


@pytest.mark.long
def test_a_topic_gets_further_replicas(cli, tmp_path):
    (tmp_path / "kafka.yaml").write_text("topics: [{name: orders, partitions: 3, replication_factor: 3}]")
    with Cluster(3) as cluster:
        cluster.create_topic("orders", 2, replication_factor=1)

        cli("apply", tmp_path / "kafka.yaml", "-b", cluster.bootstrap_servers)

        described = cli("topic", "describe", "orders", "-b", cluster.bootstrap_servers, "-o", "json").json
        assert [3, 3, 3] == [len(each["replicas"]) for each in described["partitions"]]
        cluster.kill()


def test_a_new_topic_of_a_later_file_gets_the_similar_name_of_the_first(cli, tmp_path):
    (base := tmp_path / "base.yaml").write_text("topics: [{name: typo.orders}]")
    (later := tmp_path / "later.yaml").write_text("topics: [{name: typo.ordres}, {name: typo.audit}]")

    said = cli("apply", base, later, "--dry-run").err.splitlines()

    assert [
        "warning: the new topic typo.ordres is not in the first file, which has a topic with a similar name. "
        "Did you mean typo.orders?"
    ] == said[:-1]
