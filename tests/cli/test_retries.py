"""Every command that changes a cluster survives a transient error, and never repeats a change that must happen once.

Each case prepares its own topic, group or user. In a line, {} is its name. A new changing API needs a case.
"""

import asyncio
import itertools
import json
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from kbroker import testing
from kbroker.cli import common, kafka_tools
from kbroker.cli.terminal import questions
from kbroker.client import cluster as cluster_module
from kbroker.client.admin.replicas import reassign
from kbroker.client.changes import Effect, effect_of
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import Disconnected
from kbroker.client.producing.transactional_producer import TransactionalProducer
from kbroker.client.routing import ROUTES
from kbroker.errors import ErrorCode
from kbroker.mirror import following, promotion
from kbroker.protocol.messages import APIS, REQUESTS
from kbroker.protocol.messages.cluster import ElectLeadersRequest
from kbroker.protocol.records import record
from kbroker.testing import Broker, FaultyBroker
from tests.support.acls import AUTHORIZER
from tests.support.raw_client import address_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

# After these errors nothing has changed. After any other retriable error, the change may have been made.
REFUSALS = (
    *("NOT_CONTROLLER", "THROTTLING_QUOTA_EXCEEDED", "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE"),
    *("COORDINATOR_LOAD_IN_PROGRESS", "CONCURRENT_TRANSACTIONS", "NOT_LEADER_OR_FOLLOWER"),
    *("LEADER_NOT_AVAILABLE", "NOT_ENOUGH_REPLICAS", "UNKNOWN_TOPIC_ID"),
)
RETRIABLE = [code.name for code in ErrorCode if code.retriable and code.name != "UNKNOWN_TOPIC_OR_PARTITION"]
# For these APIs, the errors describe the topic, the partition or the bucket, and a retry would not change them.
RESULTS = {
    "DeleteTopics": ["UNKNOWN_TOPIC_ID"],
    "ElectLeaders": [
        "ELECTION_NOT_NEEDED",
        "PREFERRED_LEADER_NOT_AVAILABLE",
        "ELIGIBLE_LEADERS_NOT_AVAILABLE",
    ],
    "CreateRestorePoint": ["KAFKA_STORAGE_ERROR"],
}
LOST_REQUEST, LOST_RESPONSE = "a lost request", "a lost response"
UNKNOWN = "The cluster did not confirm the change, but may have made it"
PRUNE = "--prune --allow-delete --allow-wider-access --yes"

_numbers = itertools.count()


class Case(NamedTuple):
    """A command line, the API of its change, and a command whose output contains `shows` once the change is made."""

    line: str
    api: str
    check: str = ""
    shows: str = ""  # with a leading "!", the output no longer contains the rest
    before: tuple[str | Callable, ...] = ("topic create {}",)
    is_repeated: bool = True  # after an unknown outcome
    nth: int = 1  # the earlier requests of this API only validate
    asks: bool = False
    is_last: bool = True  # the command sends no further request of this API
    failure_status: int = 1


def produce(broker, name):
    broker.produce(name, "value", partition=0)


def with_group(broker, name):
    broker.commit_offsets(name, name, {0: 0})


def with_share_group(broker, name):
    broker.commit_offsets(name, name, {0: 0}, share=True)


def with_transaction(broker, name):
    async def begin():
        async with Cluster([Address(*address_of(broker.bootstrap_servers))]) as cluster:
            producer = TransactionalProducer(cluster, name)
            await producer.start()
            await producer._add([(name, 0)])
            await producer.send((name, 0), [record(b"open")])

    asyncio.run(begin())


def file_with(**sections):
    def write(broker, name):
        Path("file.json").write_text(json.dumps({"prefixes": ["{}"], **sections}).replace("{}", name))

    return write


TOPIC = ("topic create {}",)
RECORD = (*TOPIC, produce)
DELETED = ("topic create {} -c kbroker.trash.keep.ms=3600000", produce, "topic delete {} --yes")
GROUP, SHARE_GROUP = (*RECORD, with_group), (*RECORD, with_share_group)
USER = ("user create {} --password-file password --mechanism SCRAM-SHA-256",)
ACL, QUOTA = ("acl allow {} read --topic {}",), ("quota set --user {} producer_byte_rate=1234",)
MIRRORED = "--from {source} --topic {}"
SOURCE = (
    "topic create {} -b {source}",
    "produce {} -b {source}",
    "group reset-offsets {} -t {} --to 0 --execute -b {source}",
)
TOPICS, ACLS, QUOTAS, USERS = "topic list", "acl list", "quota list", "user list"
CONFIGS, DESCRIPTION = "config get topic {}", "topic describe {} -o json"
GROWN, LAG = '"partition": 1', "group describe {} -o json"
CONFIG_API, QUOTA_API, USER_API = "IncrementalAlterConfigs", "AlterClientQuotas", "AlterUserScramCredentials"
TOPIC_ENTRY = {"name": "{}", "partitions": 2}
QUOTA_ENTRY = {"entity": {"user": "{}"}, "limits": {"producer_byte_rate": 1234}}
ACL_ENTRY = {"principal": "User:{}", "operations": ["read"], "topic": "{}"}

CASES = [
    Case("topic create {} -p 2 -c retention.ms=1234567", "CreateTopics", CONFIGS, "1234567", ()),
    Case("topic alter {} -p 2 --yes", "CreatePartitions", DESCRIPTION, GROWN),
    Case("topic alter {} -c segment.ms=1234567 --yes", CONFIG_API, CONFIGS, "1234567"),
    Case("topic delete {} --yes", "DeleteTopics", TOPICS, "!{}", is_repeated=False),
    Case("topic delete {}", "DeleteTopics", TOPICS, "!{}", asks=True),  # by id
    Case("topic delete {} --purge --yes", "DeleteTopics", TOPICS, "!{}"),  # by id
    Case("topic delete {} --purge --yes", "PurgeTrash", TOPICS, "!{}"),
    Case("topic delete {} --yes", "CreateRestorePoint", TOPICS, "!{}"),
    Case(
        "topic delete-records {} --before end --yes",
        "DeleteRecords",
        "consume {} -e",
        "!value",
        RECORD,
        False,
    ),
    Case("config set topic {} segment.ms=1234567", CONFIG_API, CONFIGS, "1234567"),
    Case("config set broker 0 log.cleaner.backoff.ms=1234567", CONFIG_API, before=()),
    Case("group reset-offsets {} --to end --execute", "OffsetCommit", LAG, '"lag": 0', GROUP),
    Case("group reset-offsets {} --to end --execute", "AlterShareGroupOffsets", LAG, '"lag": 0', SHARE_GROUP),
    Case("group delete {} --yes", "DeleteGroups", "group list", "!{}", GROUP, False),
    Case("group delete-offsets {} -t {} --yes", "OffsetDelete", LAG, '!"lag": 1', GROUP, False),
    Case(
        "group delete-offsets {} -t {} --yes", "DeleteShareGroupOffsets", LAG, '!"lag": 1', SHARE_GROUP, False
    ),
    Case(ACL[0], "CreateAcls", ACLS, "{}", ()),
    Case("acl remove {} read --topic {} --yes", "DeleteAcls", ACLS, "!{}", ACL, False),
    Case(QUOTA[0], QUOTA_API, QUOTAS, "{}", ()),
    Case("quota remove --user {}", QUOTA_API, QUOTAS, "!{}", QUOTA, False),
    Case(USER[0], USER_API, USERS, "{}", ()),
    Case(
        "user password {} --password-file password --iterations 4567",
        USER_API,
        USERS,
        "{}\tSCRAM-SHA-256\t4567",
        USER,
    ),
    Case("user delete {} --yes", USER_API, USERS, "!{}", USER, False),
    Case(
        "transaction abort {} --yes", "InitProducerId", before=(*TOPIC, with_transaction), is_repeated=False
    ),
    Case(
        "transaction abort -t {} -p 0 --start-offset 0 --force --yes",
        "WriteTxnMarkers",
        before=(*TOPIC, with_transaction),
        is_repeated=False,
    ),
    Case("cluster elect-leaders {}", "ElectLeaders"),
    Case("cluster elect-leaders {} --unclean --yes", "ElectLeaders", is_repeated=False),
    Case("cluster accept-loss {} --yes", "AcceptLoss", is_repeated=False),
    Case("cluster balance --no-wait", "AlterMoves", before=()),
    Case("backup now", "CreateRestorePoint", before=()),
    Case("apply file.json", "CreateTopics", TOPICS, "{}", (file_with(topics=[TOPIC_ENTRY]),), nth=3),
    Case("import file.json", "CreateTopics", TOPICS, "{}", (file_with(topics=[TOPIC_ENTRY]),), nth=3),
    Case(
        "apply file.json --yes",
        "CreatePartitions",
        DESCRIPTION,
        GROWN,
        (*TOPIC, file_with(topics=[TOPIC_ENTRY])),
        nth=2,
    ),
    Case("apply file.json", QUOTA_API, QUOTAS, "{}", (file_with(quotas=[QUOTA_ENTRY]),), nth=2),
    Case("apply file.json", "CreateAcls", ACLS, "{}", (file_with(acls=[ACL_ENTRY]),)),
    Case(f"apply file.json {PRUNE}", "DeleteTopics", TOPICS, "!{}", (*TOPIC, file_with(topics=[]))),
    Case(f"apply file.json {PRUNE}", USER_API, USERS, "!{}", (*USER, file_with(users=[])), False),
    Case(f"apply file.json {PRUNE}", "DeleteAcls", ACLS, "!{}", (*ACL, file_with(acls=[]))),
    Case(f"apply file.json {PRUNE}", QUOTA_API, QUOTAS, "!{}", (*QUOTA, file_with(quotas=[])), nth=2),
    Case("kafka-topics --create --topic {}", "CreateTopics", TOPICS, "{}", ()),
    Case("kafka-topics --alter --topic {} --partitions 2", "CreatePartitions", DESCRIPTION, GROWN),
    Case("kafka-topics --delete --topic {}", "DeleteTopics", TOPICS, "!{}", is_repeated=False),
    Case("kafka-configs --alter --topic {} --add-config segment.ms=1234567", CONFIG_API, CONFIGS, "1234567"),
    Case(
        "kafka-consumer-groups --delete --group {}",
        "DeleteGroups",
        "group list",
        "!{}",
        GROUP,
        False,
        failure_status=0,
    ),
    Case(
        "backup restore {bucket} --topic {} --as {}r",
        "RestoreRecords",
        "consume {}r -e",
        "value",
        (*RECORD, "backup now"),
        is_last=False,
    ),
    Case(
        "backup restore {bucket} --topic {} --as {}r",
        "RestoreRecords",
        "consume {}r -e",
        "value",
        (*RECORD, "backup now"),
        nth=3,
        is_last=False,
    ),
    Case("trash restore {}", "RestoreRecords", "consume {} -e", "value", DELETED, nth=3, is_last=False),
    Case("trash restore {}", "ReadTrash", "consume {} -e", "value", DELETED, nth=2),
    Case("trash purge {} --yes", "PurgeTrash", "trash list", "!{}", DELETED),
    Case(f"mirror copy {MIRRORED}", "RestoreRecords", "consume {} -e", "value", SOURCE, is_last=False),
    Case(f"mirror follow {MIRRORED} --once", "ReplaceOffsets", LAG, '"lag": 1', SOURCE, is_last=False),
    Case(
        f"mirror promote {MIRRORED} --yes",
        CONFIG_API,
        "consume {} -e",
        "value",
        (*SOURCE, f"mirror follow {MIRRORED} --once"),
        is_last=False,
    ),
]
# The changes that a single idle broker cannot make, or that are one step of a longer command, and their tests.
ELSEWHERE = {
    "AlterPartitionReassignments": "client/test_sending.py",
    "ReuseOffsets": "client/test_sending.py",
    "ResetRunningGroup": "cli/group/test_running_reset.py",
    "AddPartitionsToTxn": "cli/group/test_resend.py",
    "PurgeDeletedGroups": "cli/trash/test_groups.py",
    "EndTxn": "cli/group/test_resend.py",
}


@pytest.fixture
def broker(tmp_path):
    options = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off"}
    with FaultyBroker(options, kbroker_bucket_url=f"file://{tmp_path}/bucket") as running:
        yield running


@pytest.fixture(scope="module")
def source():
    with Broker() as running:
        yield running


@pytest.fixture
def run(cli, broker, source, monkeypatch, tmp_path, capsys):
    """Run a line for a name, and return its exit status and its output."""
    monkeypatch.setattr(cluster_module, "PAUSE_SECONDS", 0.001)
    monkeypatch.setattr(promotion, "QUIET_SECONDS", 0)
    monkeypatch.setattr(following, "SETTLE_SECONDS", 0)
    monkeypatch.chdir(tmp_path)
    Path("password").write_text("a secret")

    def run(line, name):
        line = line.replace("{source}", source.bootstrap_servers).replace(
            "{bucket}", f"file://{tmp_path}/bucket"
        )
        words = shlex.split(line.replace("{}", name))
        if words[0] not in kafka_tools.TOOLS:
            done = cli(*words, stdin=b"value\n", code=None)
            return done.code, done.out + done.err
        code = kafka_tools.main([words[0], "--bootstrap-server", broker.bootstrap_servers, *words[1:]])
        return code, "".join(capsys.readouterr())

    return run


def test_every_changing_api_has_a_case():
    def is_change(key, api):
        return api in ROUTES and effect_of(REQUESTS[key]()) is Effect.ADMIN

    changing = {api for key, (_, api) in APIS.items() if is_change(key, api)}

    assert len(changing) > 20
    assert set() == changing - {case.api for case in CASES} - ELSEWHERE.keys()


@pytest.mark.parametrize(
    "failures",
    [
        pytest.param(["NOT_CONTROLLER", "REQUEST_TIMED_OUT", LOST_REQUEST, LOST_RESPONSE], id="each kind"),
        pytest.param(RETRIABLE, id="each error", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.line}: {case.api}")
def test_a_command_retries_a_failed_change_exactly_if_that_is_safe(run, broker, monkeypatch, case, failures):
    def is_made(name):
        wanted = case.shows.replace("{}", name)
        return (wanted.removeprefix("!") in run(case.check, name)[1]) != wanted.startswith("!")

    if case.asks:
        monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
        monkeypatch.setattr(common, "agrees", lambda question: True)
    for failure in (each for each in failures if each not in RESULTS.get(case.api, ())):
        name = f"n{next(_numbers)}x"
        for step in case.before:
            assert not (run(step, name)[0] if isinstance(step, str) else step(broker, name)), step
        if failure == LOST_REQUEST:
            fault = broker.disconnect(case.api, nth=case.nth)
        elif failure == LOST_RESPONSE:
            fault = broker.lose_response(case.api, nth=case.nth)
        else:
            fault = broker.error(case.api, failure, nth=case.nth)
        sent = len(broker.requests(case.api)) + case.nth

        code, printed = run(case.line, name)

        is_retried = case.is_repeated or failure in REFUSALS
        repeats = len(broker.requests(case.api)) - sent if case.is_last else 1
        assert (1, int(is_retried), not is_retried) == (fault.hits, repeats, UNKNOWN in printed), (
            failure,
            printed,
        )
        assert (0 if is_retried else case.failure_status) == code, (failure, printed)
        assert "was rejected" not in printed
        if case.check:
            is_carried_out = failure in (LOST_RESPONSE, "NOT_ENOUGH_REPLICAS_AFTER_APPEND")
            assert (is_retried or is_carried_out) == is_made(name), (failure, printed)


def test_an_election_whose_response_was_lost_does_not_report_a_number_of_partitions(cli, monkeypatch):
    ask, lost = Connection.ask, []

    async def lose_one_response(connection, request, **options):
        response = await ask(connection, request, **options)
        if isinstance(request, ElectLeadersRequest) and not lost:
            lost.append(response)
            raise Disconnected("the connection was closed")
        return response

    async def prefer(node):
        async with Cluster([Address(*address_of(brokers[0].bootstrap_servers))]) as client:
            await reassign(client, {("t", 0): [node, 1 - node]})

    def elect(node, *options):
        asyncio.run(prefer(node))
        done = cli("cluster", "elect-leaders", *options)
        eventually(lambda: node == brokers.leader_of("t"), "the new leader")
        return done

    with testing.Cluster(2) as brokers:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", brokers.bootstrap_servers)
        monkeypatch.setattr(Connection, "ask", lose_one_response)
        first = brokers.leader_of(brokers.create_topic("t", replication_factor=2))

        assert "the number of partitions is unknown" in elect(1 - first).out
        assert {"elected": ["t-0"], "failed": {}, "is_complete": True} == elect(first, "-o", "json").json
        lost.clear()
        assert {"elected": [], "failed": {}, "is_complete": False} == elect(1 - first, "t", "-o", "json").json
        assert "elected the preferred leaders of 1 partition(s)\n" == elect(first).out
