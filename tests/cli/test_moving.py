"""`kbroker export` and `kbroker import`, with the example file of docs/moving.md."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from kbroker.client.connection import Connection
from kbroker.client.errors import ClientError
from kbroker.provisioning import files
from kbroker.provisioning.definitions import Definitions, Quota, Topic, User, WrongDefinition, encode
from kbroker.provisioning.plan import Choices, make_plan
from kbroker.provisioning.state import State
from kbroker.testing import Broker
from tests.cli.moving_example import EXAMPLE
from tests.support.acls import AUTHORIZER, PASSWORD, allow, deny
from tests.support.mirrors import run
from tests.support.other_source import OtherSource

pytestmark = pytest.mark.slow

EMPTY = {"format": 1, "topics": [], "acls": [], "quotas": [], "users": []}
OPTIONS = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off"}


def decode(data):
    return files.Files(files.Source(data)).definitions


def without_inherited(topics):
    return [replace(each, inherited={}) for each in topics]


def plan_import(wanted, present, choices, *, brokers):
    return make_plan(wanted, State(present, brokers), choices)


@pytest.fixture
def broker(request):
    with Broker(config=getattr(request, "param", OPTIONS)) as running:
        yield running


@pytest.fixture
def imported(cli, tmp_path, monkeypatch):
    """Run `kbroker import` on a file with this text."""
    monkeypatch.chdir(tmp_path)

    def run(text, *options, code=0, **saving):
        Path("cluster.json").write_text(text, **saving)
        return cli("import", "cluster.json", *options, code=code)

    return run


@pytest.mark.parametrize("encoding, newline", [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_an_imported_file_is_exported_as_it_was(cli, imported, encoding, newline):
    done = imported(EXAMPLE, encoding=encoding, newline=newline)
    Path("password").write_text(PASSWORD)
    cli("user", "create", "anne", "--password-file", "password")

    assert done.out.endswith("`kbroker user create anne`: anne\n")
    assert EXAMPLE == cli("export").out
    assert "0 changes made\n" == imported(EXAMPLE).out


def test_a_dry_run_prints_the_changes_and_makes_none(cli, imported):
    assert [
        "create ACL DENY User:guest from * ALL on LITERAL TOPIC orders",
        "create ACL ALLOW User:* from * READ on LITERAL TOPIC orders",
        "alter group invoicing: share.isolation.level=read_committed",
        "create topic orders: partitions=2 replication_factor=1 retention.ms=86400000",
        "set quota of client-id <default>, user anne: producer_byte_rate=1048576",
    ] == imported(EXAMPLE, "--dry-run", "-o", "json").json["changes"]
    assert EMPTY == cli("export").json


@pytest.mark.parametrize("made", range(5))
def test_an_interrupted_import_has_made_denials_first_and_is_completed_by_the_next(
    cli, imported, monkeypatch, made
):
    ask, changes = Connection.ask, []

    async def failing(connection, request, **options):
        if type(request).__name__.startswith(("Create", "Alter", "IncrementalAlter")) and not getattr(
            request, "validate_only", False
        ):
            if len(changes) == made:
                raise ClientError("the network is down")
            changes.append(request)
        return await ask(connection, request, **options)

    with monkeypatch.context() as broken:
        broken.setattr(Connection, "ask", failing)
        assert "the import is incomplete" in imported(EXAMPLE, code=1).err

    held = cli("export").json
    names = {acl["permission"] for acl in held["acls"]} | {
        each["name"] for each in held["topics"] + held.get("groups", [])
    }
    assert set(["DENY", "ALLOW", "invoicing", "orders"][:made]) == names
    assert 5 - made == len(imported(EXAMPLE, "-o", "json").json["changes"])


@pytest.mark.parametrize(
    "right, wrong, message",
    [
        ('"format": 1', '"format": 2', "the kbroker version that wrote it"),
        ('"format": 1,', '"version": 1,', "line 2: unknown section 'version'"),
        pytest.param(EXAMPLE, "\n", "it is empty", id="empty"),
        pytest.param(EXAMPLE, f"```json\n{EXAMPLE}```\n", "Markdown code fence", id="fenced"),
        ('"acls"', '"acl"', "did you mean acls?"),
        ('"users"', '"acls": [], "users"', "'acls' twice"),
        ('"partitions": 2,', '"partitions": 2', "line 4, column 40 is not valid JSON"),
        ('"partitions": 2', '"partitions": 0', "entry 1 of \"topics\" ('orders')"),
        ('"partitions": 2', '"partitions": 2000000000', "topic orders was rejected"),
        ('"configs"', '"config"', "unknown field `config`"),
        ('"name": "orders"', '"name": "my orders"', "topic my orders was rejected"),
        ('"name": "orders"', '"name": "__consumer_offsets"', "brokers create this topic"),
        ('"name": "orders"', r'"name": "\ud800"', "not a valid Unicode string"),
        pytest.param("guest", "g" * 40_000, "at most 32,767 bytes", id="long"),
        pytest.param('"users": [', '"users": ' + "[" * 200_000, "value that is too large", id="deep"),
        (
            '"topics": [',
            '"topics": [{"name": "orders", "partitions": 1, "replication_factor": 1},',
            "collides",
        ),
        ('"replication_factor": 1', '"replication_factor": 3', "pass --replication-factor 1"),
        ('"retention.ms', '"message.format.version', "--skip-config"),
        ("86400000", "1 month", "retention.ms"),
        ("DENY", "FORBID", "Choose from DENY, ALLOW"),
        ("User:guest", "guest", "Use User:guest"),
        ("User:guest", "Group:guests", "would deny nothing"),
        ("User:guest", "User:guest ", "would deny nothing"),
        ('guest", "host": "*"', 'guest", "host": "localhost"', "would deny nothing"),
        ('guest", "host": "*"', 'guest", "host": "10.0.0.0/33"', "is not a valid network"),
        ('"host": "*"', '"host": ""', "Use * for all hosts"),
        ('"resource": "orders"', '"resource": "orders*"', "would deny nothing"),
        ("TOPIC", "CLUSTER", "Use kafka-cluster"),
        ("producer_byte_rate", "producer_rate", "user anne was rejected"),
        ("1048576.0", "-1", "greater than 0"),
    ],
)
def test_a_wrong_entry_is_named_in_one_line_and_nothing_is_changed(cli, imported, right, wrong, message):
    (line,) = imported(EXAMPLE.replace(right, wrong), code=1).err.splitlines()

    assert line.startswith("Error: nothing was imported from cluster.json: ")
    assert message in line
    assert EMPTY == cli("export").json


def test_a_format_that_a_tool_has_rewritten_as_a_fraction_is_read(cli, imported):
    imported(EXAMPLE.replace('"format": 1', '"format": 1.0'))

    assert json.loads(EXAMPLE)["topics"] == cli("export").json["topics"]


def test_a_missing_or_oversized_file_is_refused(cli, imported, monkeypatch):
    monkeypatch.setattr(files, "FILE_BYTES_MAX", 100)

    assert "larger than" in imported(EXAMPLE, code=1).err
    assert "other.json: No such file" in cli("import", "other.json", code=1).err


def test_flags_fit_the_topics_of_another_cluster_to_this_one(cli, imported):
    text = EXAMPLE.replace('1, "configs": {', '3, "configs": {"confluent.tier.enable": true, ')

    imported(text.replace('"86400000"', "86400000"), "-r", 1, "--skip-config", "confluent.*")

    assert json.loads(EXAMPLE)["topics"] == cli("export").json["topics"]


@pytest.mark.parametrize("existing", [("--partitions", 2), ("--config", "retention.ms=86400000")])
def test_an_existing_topic_changes_only_with_the_flag_and_nothing_is_deleted(cli, imported, existing):
    cli("topic", "create", "orders", "--config", "segment.ms=60000", *existing)
    cli("topic", "create", "other")
    cli("acl", "allow", "bob", "read", "--topic", "other")
    before = cli("export").json

    assert "Pass --alter-existing" in imported(EXAMPLE, code=1).err
    imported(EXAMPLE, "--alter-existing", "--dry-run")
    assert before == cli("export").json
    assert "it keeps segment.ms=60000" in imported(EXAMPLE, "--alter-existing").err

    after = decode(cli("export").out.encode())
    configs = {"retention.ms": "86400000", "segment.ms": "60000"}
    assert [Topic("orders", 2, 1, configs), Topic("other", 1, 1)] == without_inherited(after.topics)
    assert allow("READ", "TOPIC", "other", user="bob") in after.acls


def test_a_config_that_the_broker_spells_otherwise_does_not_stop_a_second_import(imported):
    configs = {
        "cleanup.policy": "compact, delete",
        "min.cleanable.dirty.ratio": "0.00010",
        "preallocate": "TRUE",
    }
    text = encode(Definitions([Topic("orders", 1, 1, configs)]))
    imported(text)

    assert "0 changes made\n" == imported(text).out


def test_more_partitions_and_acls_than_one_request_takes_are_imported(cli, imported):
    topics = [Topic(f"t{number:03}", 60, 1) for number in range(210)]
    wanted = Definitions(topics, [deny("READ", "GROUP", f"g{number:05}") for number in range(10_001)])

    imported(encode(wanted))

    exported = decode(cli("export").out.encode())
    assert (wanted.topics, wanted.acls) == (without_inherited(exported.topics), exported.acls)


@pytest.mark.parametrize("broker", [{"log.retention.hours": "-1"}], indirect=True)
def test_a_cluster_without_an_authorizer_gets_protected_topics_only_on_request(cli, imported, broker):
    assert "Set authorizer.class.name" in imported(EXAMPLE, code=1).err
    assert [] == broker.topics()

    imported(EXAMPLE, "--without", "acls")

    assert ["orders"] == broker.topics()
    assert "no authorizer" in cli("export").err


@pytest.mark.parametrize("broker", [OPTIONS | {"log.roll.ms": "60000"}], indirect=True)
def test_an_export_names_inherited_configs_and_leaves_out_throttles_and_internal_topics(cli):
    cli("topic", "create", "orders", "--config", "leader.replication.throttled.replicas=0:7")
    cli("consume", "orders", "--group", "billing", "--stop-at-end")
    cli("config", "set", "topic", "orders", "kbroker.restore.source=1/a/b")

    done = cli("export")

    assert [Topic("orders", 1, 1)] == without_inherited(decode(done.out.encode()).topics)
    assert "segment.ms=60000" in done.err


def test_an_export_judges_an_inherited_config_by_its_value_and_not_by_its_label(cli, broker):
    def relabel(request, response):
        for each in (config for result in response.results for config in result.configs):
            if each.name == "segment.ms":
                each.value = "2592000000"  # Kafka shows log.roll.hours=720 so, as a default
            if each.name == "compression.type":
                each.config_source = 4  # the broker's file has the default value

    cli("topic", "create", "orders")
    with OtherSource(broker, DescribeConfigsRequest=relabel) as source:
        said = run(source, "export").stderr

    assert "segment.ms=2592000000 from their brokers" in said
    assert "compression.type" not in said


def test_an_import_names_the_acls_that_its_file_lacks():
    kept, revoked = deny("READ", "GROUP", "kept"), deny("READ", "GROUP", "revoked")
    choices = Choices(only_adds=True, alter_existing=False)

    plan = plan_import(Definitions(acls=[kept]), Definitions(acls=[kept, revoked]), choices, brokers=1)

    assert [True] == [revoked.in_a_line() in each for each in plan.warnings]


@pytest.mark.parametrize("broker", [OPTIONS | {"super.users": "User:admin"}], indirect=True)
def test_a_user_who_may_not_read_the_acls_gets_no_file_without_them(cli, tmp_path):
    advice = "`kbroker acl allow User:ANONYMOUS describe describe-configs --cluster`"
    assert advice in cli("export", tmp_path / "cluster.json", code=1).err
    assert [] == list(tmp_path.iterdir())


def test_an_export_replaces_a_file_only_with_force(cli, tmp_path):
    file = tmp_path / "cluster.json"
    file.write_text("edited")

    assert "--force" in cli("export", file, code=1).err
    assert "edited" == file.read_text()
    cli("export", file, "--force")
    assert EMPTY == json.loads(file.read_text())


def planned(topic, *present, low=False, replicas=None, skip=()):
    choices = Choices(only_adds=True, allow_low_min_isr=low, replication_factor=replicas, skip_config=skip)
    return plan_import(Definitions([topic]), Definitions(list(present)), choices, brokers=5)


@pytest.mark.parametrize(
    "in_file, min_isr, by_flag, present",
    [(3, 1, None, []), (2, 1, None, []), (5, 2, None, []), (1, 1, 3, []), (1, 1, None, [Topic("t", 1, 3)])],
)
def test_min_insync_replicas_below_a_majority_of_the_resulting_replicas_needs_a_flag(
    in_file, min_isr, by_flag, present
):
    topic = Topic("t", 1, in_file, {"min.insync.replicas": str(min_isr)})

    with pytest.raises(WrongDefinition, match="--allow-low-min-isr"):
        planned(topic, *present, replicas=by_flag)
    assert "min.insync" in "".join(map(str, planned(topic, *present, replicas=by_flag, low=True).changes))
    assert "min.insync" not in "".join(
        map(str, planned(topic, *present, replicas=by_flag, skip=["min.*"]).changes)
    )


def test_a_new_topic_that_can_lose_no_broker_is_named():
    assert "cannot tolerate a broker failure" in planned(Topic("t", 1, 2)).warnings[0]
    assert [] == planned(Topic("t", 1, 3, {"min.insync.replicas": "2"})).warnings


@given(st.text(min_size=1))
def test_any_name_survives_the_file(name):
    topic, quota = Topic(name, 1, 1, {name: name}), Quota({"user": name}, {name: 0.5})
    written = Definitions([topic], [deny("READ", "GROUP", name, user=name)], [quota], [User(name)])

    assert written == decode(encode(written).encode())
