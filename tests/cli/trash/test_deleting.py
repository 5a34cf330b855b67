"""A deletion says how to undo it or why it is final, `--purge` makes it final, and a restore point precedes it."""

import json

import pytest

from kbroker.cli import common
from kbroker.cli.terminal import questions
from kbroker.cli.topic import deleting
from kbroker.client.connection import Connection
from kbroker.client.errors import Disconnected
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.trash import DescribeTrashResponse
from kbroker.storage.health import DirectoryHealth
from tests.support.acls import AUTHORIZER, allow, creating
from tests.support.inside import Broker
from tests.support.raw_client import RawClient, address_of
from tests.support.trashing import OPTIONS, commands_in, contents, filled

KEEP = "kbroker.trash.keep.ms"
OWN_APIS = ("Trash", "Backup", "RestorePoint")
DELETIONS = pytest.mark.parametrize(
    "words", [("delete", "t"), ("delete-records", "t", "--before", "end")], ids=lambda words: words[0]
)


@pytest.fixture
def wire(monkeypatch):
    """List the commands' responses. `before` and `after` see each request and response, and the `missing` APIs are gone."""

    class Wire(list):
        missing = ()

        def before(self, api):
            pass

        def after(self, response):
            pass

    async def intercepted(connection, request, ask=Connection.ask, **options):
        seen.before(type(request).__name__.removesuffix("Request"))
        seen.append(response := await ask(connection, request, **options))
        seen.after(response)
        return response

    def offered(connection, api, offers=Connection.offers):
        return not any(each in api.__name__ for each in seen.missing) and offers(connection, api)

    seen = Wire()
    monkeypatch.setattr(Connection, "ask", intercepted)
    monkeypatch.setattr(Connection, "offers", offered)
    return seen


def rejecting(name):
    def before(api):
        if api == name:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, "it broke")

    return before


def in_trash(cli):
    return sorted((each["topic"], each["offsets"]) for each in cli("trash", "list", "-o", "json").json)


def without_room(response):
    if isinstance(response, DescribeTrashResponse):
        for entry in response.entries:
            entry.has_room = False


# -- Undoing


def test_the_printed_commands_restore_exactly_the_deleted_topics(cli, broker):
    filled(broker, "again", [1])
    broker.delete_topic("again")
    before = {
        name: filled(broker, name, counts) for name, counts in [("t", [2]), ("again", [3]), ("empty", [0])]
    }
    filled(broker, "final", **{KEEP: 0})

    done = cli("topic", "delete", *before, "final", "--yes")

    assert "deleted t, again, empty, final\n" == done.out
    assert f"the deletion of topic final is final, because the topic config {KEEP} is 0" in done.err
    assert ("usually keeps deleted topics for 1 h" in done.err, "not confirmed" in done.err) == (True, False)
    together, by_id = commands_in(done.err)
    assert (["t", "empty"], ["again", "--id"]) == (together[2:4], by_id[2:4])
    for command in together, by_id:
        cli(*command)
    assert before == {name: contents(broker, name) for name in before}


def test_the_printed_command_copies_deleted_records(cli, broker):
    before = filled(broker, **{KEEP: 86_400_000})

    done = cli("topic", "delete-records", "t", "--before", 1, "--yes")

    assert ("--yes: delete about 2 records" in done.err, "for a day" in done.err) == (True, True)
    cli(*commands_in(done.err)[0])
    assert before == contents(broker, "t-restored")


def test_apply_shows_the_undo_command_and_the_final_deletions_only_on_stderr(cli, broker, tmp_path):
    before = filled(broker, "p.kept")
    filled(broker, "p.final", **{KEEP: 0})
    (file := tmp_path / "file.json").write_text(json.dumps({"prefixes": ["p."], "topics": []}))

    done = cli("apply", file, "--prune", "--allow-delete", "--yes", "-o", "json")

    assert ("p.final is final" in done.err, "trash" in done.out) == (True, False)
    [command] = commands_in(done.err)
    cli(*command)
    assert before == contents(broker, "p.kept")


@DELETIONS
def test_a_copy_that_is_incomplete_after_all_gets_no_undo_command(cli, broker, wire, words):
    def lose_a_partition(response):
        if isinstance(response, DescribeTrashResponse):
            response.entries[0].partitions[1].has_copy = False

    filled(broker)
    wire.after = lose_a_partition

    said = cli("topic", *words).err

    assert ([], True) == (commands_in(said), "have not confirmed that the trash has" in said)


@DELETIONS
def test_a_trash_that_fails_prevents_no_deletion(cli, broker, wire, words):
    filled(broker)
    wire.before = rejecting("DescribeTrash")

    said = cli("topic", *words).err

    assert ([], True) == (commands_in(said), "may be final, because the brokers did not say" in said)
    assert "t" not in broker.topics() or not contents(broker)


# -- Final deletions


@DELETIONS
@pytest.mark.parametrize("why", ["this cluster has no trash", "the disk of broker 0 has no room"])
def test_a_final_deletion_says_why_before_the_question(cli, broker, wire, monkeypatch, words, why):
    filled(broker)
    if "disk" in why:
        monkeypatch.setattr(DirectoryHealth, "lacks_space", True)
        wire.after = without_room
    else:
        wire.missing = OWN_APIS
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
    monkeypatch.setattr(common, "agrees", lambda question: False)

    assert f"is final, because {why}" in cli("topic", *words, code=1).err
    assert 5 == len(contents(broker))


def test_records_may_fit_although_their_topic_does_not(cli, broker, wire):
    filled(broker)
    wire.after = without_room

    said = cli("topic", "delete-records", "t", "--before", 1).err

    assert (True, 1) == ("may be final, because the trash has no room" in said, len(commands_in(said)))


def test_only_the_records_of_a_repartition_topic_are_final(cli, broker):
    filled(broker, name := "app-by-key-repartition")

    said = cli("topic", "delete-records", name, "--before", 1, "--yes").err

    assert ("Streams repartition topic" in said, "permanently delete" in said, []) == (
        True,
        True,
        in_trash(cli),
    )
    assert commands_in(cli("topic", "delete", name).err)


# -- Purging


def test_a_purge_removes_its_topics_and_names_an_earlier_deletion(cli, broker):
    filled(broker, "t", [1])
    broker.delete_topic("t")
    filled(broker, "t"), filled(broker, "u")

    done = cli("topic", "delete", "t", "u", "absent", "--if-exists", "--purge", "-o", "json")

    assert ({"deleted": ["t", "u"]}, [("t", 1)]) == (done.json, in_trash(cli))
    assert (
        "an earlier deletion of topic t, which may have the same records. Remove it with `kbroker trash purge t"
        in done.err
    )


def test_a_purge_of_records_concerns_only_the_chosen_partitions(cli, broker):
    filled(broker)
    cli("topic", "delete-records", "t", "--before", 1)
    cli("topic", "delete-records", "t", "-p", 0, "--before", 2, "--purge", "--dry-run")
    assert [("t", 2)] == in_trash(cli)

    said = cli("topic", "delete-records", "t", "-p", 0, "--before", 2, "--purge").err
    assert ([("t", 1)], [], True) == (in_trash(cli), commands_in(said), "share a segment" in said)

    cli("topic", "delete-records", "t", "-p", 1, "--before", 1, "--purge")  # deletes nothing new
    assert [] == in_trash(cli)


@DELETIONS
def test_a_failed_purge_prints_the_command_that_finishes_it(cli, broker, wire, words):
    filled(broker)
    wire.before = rejecting("PurgeTrash")

    said = cli("topic", *words, "--purge", code=1).err

    assert ([("t", 5)], True) == (in_trash(cli), "the purge of topic t did not" in said)
    del wire.before
    cli(*commands_in(said)[0])
    assert [] == in_trash(cli)


def test_an_interrupted_deletion_prints_the_command_that_purges_it(cli, broker, wire):
    def interrupt(response):
        if type(response).__name__ == "DeleteTopicsResponse":
            raise common.Failure("interrupted")

    filled(broker)
    wire.after = interrupt

    cli(*commands_in(cli("topic", "delete", "t", "--purge", code=1).err)[0])

    assert [] == in_trash(cli)


@DELETIONS
def test_a_purge_succeeds_on_a_cluster_without_a_trash(cli, broker, wire, words):
    filled(broker)
    wire.missing = OWN_APIS

    said = cli("topic", *words, "--purge").err

    assert ("this deletion is final" in said, "restore points" in said) == (True, False)


# -- Restore points


@pytest.mark.slow
class TestWithABucket:
    @pytest.fixture
    def url(self, tmp_path):
        return (tmp_path / "bucket").as_uri()

    @pytest.fixture
    def broker(self, url):
        options = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": "off"}
        with Broker(OPTIONS | options, kbroker_bucket_url=url) as running:
            yield running

    def test_the_backup_has_the_records_that_were_written_just_before_the_deletion(self, cli, broker, url):
        cli("backup", "now")
        before = filled(broker)

        assert "created restore point" in cli("topic", "delete", "t").err

        cli("backup", "restore", url, "--topic", "t")
        assert before == contents(broker)

    def test_no_point_is_taken_for_a_purge_a_missing_topic_or_a_full_disk(
        self, cli, broker, url, monkeypatch
    ):
        filled(broker, "t"), filled(broker, "u")

        said = [cli("topic", "delete", "t", "--purge").err, cli("topic", "delete", "t", "--if-exists").err]
        monkeypatch.setattr(DirectoryHealth, "lacks_space", True)
        said.append(cli("topic", "delete", "u").err)

        assert f"the restore points in {url} keep the records" in said[0]
        assert [] == [each for each in said if "created restore point" in each or "new restore point" in each]

    def test_a_topic_is_deleted_although_the_point_fails(self, cli, broker, wire, monkeypatch):
        def disconnect(api):
            if api == "CreateRestorePoint":
                raise Disconnected("the connection was closed")

        filled(broker)
        wire.before = disconnect
        monkeypatch.setattr(deleting, "RESTORE_POINT_SECONDS", 0.1)

        assert "deleting without a new restore point" in cli("topic", "delete", "t").err
        assert "t" not in broker.topics()

    @pytest.mark.parametrize("on_cluster", ["DESCRIBE", "CREATE"])
    def test_a_user_who_may_only_delete_is_denied_nothing(self, cli, broker, wire, on_cluster):
        filled(broker, "t"), filled(broker, "u")
        with RawClient(address_of(broker.bootstrap_servers)) as admin:
            acls = (
                allow("DELETE", "TOPIC", "*", user="ANONYMOUS"),
                allow(on_cluster, "CLUSTER", user="ANONYMOUS"),
            )
            assert [0, 0] == [each.error_code for each in admin.ask(creating(*acls), 3).results]
        wire.clear()

        assert commands_in(cli("topic", "delete", "t", "--yes").err)
        assert "restore points" in cli("topic", "delete", "u", "--purge", "--yes").err

        assert [] == [each for each in wire if getattr(each, "error_code", 0)]
        assert [("t", 5)] == in_trash(cli)
