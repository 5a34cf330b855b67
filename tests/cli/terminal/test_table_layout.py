"""Every table fits a terminal of 80 columns, and keeps each name in one piece."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from confluent_kafka import Consumer, Producer
from hypothesis import given, seed
from hypothesis import strategies as st
from rich.cells import cell_len

from kbroker.cli.cluster import plans
from kbroker.cli.mirror import printing
from kbroker.cli.terminal import output
from kbroker.cli.terminal.table_layout import Column, lay_out
from kbroker.mirror.promotion import Torn
from kbroker.mirror.reports import TopicReport
from kbroker.testing import Broker, SchemaRegistry
from tests.cli.conftest import LIMIT_S
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.failed_jobs import FailedJobs
from tests.support.peers import Endpoint
from tests.support.points import HandMade, batch_at
from tests.support.raw_streams import RawStreamer, StreamsScene, word_count
from tests.support.transactions import leave_hanging
from tests.support.waiting import eventually
from tools.commands import commands, tables_of

CLI = Path(output.__file__).parents[1]


def lines_of(width, *columns):
    layout = lay_out(columns, width)
    return [*layout.headings, *layout.rows]


def test_a_long_name_stands_above_its_row_and_changes_no_other_row():
    names = Column("topic", ["orders", "n" * 28]), Column("partitions", ["3", "12"], is_right=True)

    assert [
        "topic   partitions",
        "orders           3",
        "nnnnnnnnnnnnnnnnnnnnnnnnnnnn",
        "                12",
    ] == lines_of(30, *names)


def test_empty_columns_go_headings_fold_and_reasons_stand_below():
    assert [
        "                         may",
        "broker  address          stop",
        "0       kafka-0:9092     yes",
        "1       kafka-1.eu:9092  no",
        "  reason: the voters would",
        "    have no majority",
    ] == lines_of(
        30,
        Column("broker", ["0", "1"]),
        Column("address", ["kafka-0:9092", "kafka-1.eu:9092"]),
        Column("rack", ["-", "-"]),
        Column("may stop", ["yes", "no"]),
        Column("reason", ["-", "the voters would have no majority"], folds=True),
    )


def test_a_number_stays_in_its_row_although_it_is_the_longest_cell():
    columns = Column("id", ["app"]), Column("user", ["annabel"]), Column("in/s", ["500.0 KiB"], is_right=True)

    assert ["id        in/s", "app  500.0 KiB", "  user: annabel"] == lines_of(20, *columns)


CELLS = st.just("-") | st.builds(str.__mul__, st.sampled_from(["a", "東", "ab ", "a,"]), st.integers(0, 90))
COLUMNS = st.builds(
    Column,
    st.sampled_from(["id", "disk used"]),
    st.lists(CELLS, min_size=2, max_size=2),
    st.booleans(),
    st.booleans(),
)


@seed(1)
@given(st.lists(COLUMNS, min_size=1, max_size=11), st.integers(20, 120))
def test_no_cell_is_lost_no_name_is_broken_and_only_a_name_alone_is_too_wide(columns, width):
    lines, cells = lay_out(columns, width).rows, [cell for column in columns for cell in column.cells]

    assert all(cell_len(line) <= width or line in cells for line in lines)
    assert all(cell_len(line) <= width for line in lay_out(columns, width).headings)
    assert "".join(cells).count("a") + "".join(cells).count("東") == sum(map("".join(lines).count, "a東"))
    for name in (cell for column in columns if not column.folds for cell in column.cells if cell != "-"):
        assert any(name.strip() in line for line in lines)


@pytest.fixture
def screen(monkeypatch):
    """Make `is_terminal` decide for all verbs, and note in `tables` each table that is printed."""
    state = SimpleNamespace(is_terminal=True, tables=set())

    def on_terminal():
        if (frame := sys._getframe(1)).f_code is output.show.__code__:
            state.tables.add(name_of(frame.f_locals["table"]))
        return state.is_terminal

    paths = [
        path.relative_to(CLI.parents[1]) for path in CLI.rglob("*.py") if "on_terminal()" in path.read_text()
    ]
    for module in [import_module(".".join(path.with_suffix("").parts)) for path in paths]:
        monkeypatch.setattr(module, "on_terminal", on_terminal)
    monkeypatch.setenv("COLUMNS", "80")
    return state


def name_of(table):
    """Return a name that a table shares with its shorter forms."""
    return table.description, table.columns[0].description


def dry_run_with_a_move(name):
    """Return the output for a plan that a single broker cannot have."""
    move = SimpleNamespace(
        topic=name, partition=100, replicas=[0, 1, 2], target=[1, 2, 3], bytes_left=1 << 40
    )
    plan = SimpleNamespace(
        balancing=False, leaving=[], partitions_left=1, bytes_left=1, obstacles=[], brokers=[], moves=[move]
    )
    with CliRunner().isolation() as streams:
        plans.show_dry_run(plan)
        return streams[0].getvalue().decode()


def tables_of_a_mirror(name):
    """Return the output for a stopped copy and a torn transaction, which would need a second cluster."""
    session = SimpleNamespace(json=False)
    topic = TopicReport(
        topic=name,
        state="stopped",
        lag=1 << 40,
        reason="the source has other records " * 4,
        age_seconds=86_400,
    )
    with CliRunner().isolation() as streams:
        figures = {"partition": f"{name}-0", "source": 1 << 40, "target": 1 << 40}
        output.show(printing.DRY_RUN, [{"kind": "group", "name": name, **figures, "verdict": "undecided"}])
        printing.report(session, SimpleNamespace(topics=[topic], groups=[]))
        printing._torn([Torn(1 << 40, name, 100, 1 << 40)], "are")
        lines = streams[0].getvalue().decode().splitlines()
    return "\n".join(line for line in lines if not line.startswith("These open transactions"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "length", [70, pytest.param(6, marks=pytest.mark.long), pytest.param(200, marks=pytest.mark.long)]
)
def test_every_table_fits_80_columns(cli, screen, monkeypatch, tmp_path, length):
    name = "n" * length
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "password").write_text(PASSWORD)
    (tmp_path / "note.avsc").write_text('"string"')
    with (
        Broker(
            AUTHORIZER | {"super.users": "User:ANONYMOUS", "broker.rack": name},
            kbroker_trash_keep_ms=3_600_000,
        ) as broker,
        SchemaRegistry(broker) as registry,
    ):
        monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        broker.create_topic(name, 2, {"retention.ms": 86_400_000})
        broker.create_topic(f"old-{name}")
        broker.delete_topic(f"old-{name}")
        leave_hanging(broker, name, producer_id=4242)
        common = {"bootstrap.servers": broker.bootstrap_servers, "client.id": name, "log_level": 0}
        producer = Producer(common | {"transactional.id": name, "transaction.timeout.ms": 900_000})
        producer.init_transactions(LIMIT_S)
        producer.begin_transaction()
        producer.produce(name, b"open", partition=1)
        assert 0 == producer.flush(LIMIT_S)
        consumer = Consumer(common | {"group.id": name, "group.protocol": "consumer"})
        consumer.subscribe([name])
        eventually(lambda: consumer.poll(0.05) or consumer.assignment(), "the member has its partitions")
        for line in SET_UP:
            cli(*line.replace("NAME", name).split())
        with StreamsScene(Endpoint(broker.bootstrap_servers), "counting") as scene:
            RawStreamer(scene, name, word_count("counting")).join()
        with FailedJobs(broker, f"jobs-{name}") as queue:
            queue.fail(b"job")
        (tmp_path / "kafka.yaml").write_text(f"topics: [{{name: {name}, configs: {{retention.ms: 7d}}}}]")
        backup = HandMade(tmp_path / "backup")
        backup.point(flaw="broker 1 did not answer in time, and so its partitions lack records")
        backup.point(entry := backup.entry(batch_at(0)))
        backup.flip(entry.extents[0].name)

        for screen.is_terminal in (False, True):
            shown = [cli(*line.replace("NAME", name).split()).out for line in TABLES]
            shown.append(cli("apply", "kafka.yaml", "--check", code=1).out)
            shown.append(dry_run_with_a_move(name))
            shown.append(tables_of_a_mirror(name))
            cli("group", "reset-offsets", "idle", "--to", "0", "--topic", name, "--execute")
            shown.append(cli("group", "delete-offsets", "idle", "--topic", name, "--yes").out)
            shown.append(cli("backup", "list", backup.url).out)
            shown.append(cli("backup", "verify", backup.url, code=1).out)
            shown.append(cli("backup", "list", backup.url, "--topic", "t").out)
            copy = ["--topic", "t", "--as", f"copy-{screen.is_terminal}", "--allow-partial"]
            shown.append(cli("backup", "restore", backup.url, *copy).out)
        # The command below this table is there to be pasted, so it is not folded.
        shown.append(cli("client", "list", "--interval", "1").out.partition("to limit the first client")[0])
        consumer.close()

    assert {name_of(table) for _, each in commands() for table in tables_of(each)} == screen.tables
    assert all("───" in text for text in shown)
    lines = [line for text in shown for line in text.splitlines() if "read_committed waits" not in line]
    assert [] == [line for line in lines if cell_len(line) > 80 and " " in line]


SET_UP = [
    "acl allow NAME two-phase-commit --transactional-id NAME --prefixed --host ::1",
    "user create NAME --password-file password",
    "schema register NAME note.avsc",
    "quota set --user NAME --client-id NAME producer_byte_rate=1000000000",
    "profile create production -b kafka-0.kafka-headless.production.svc.cluster.local:9092 --read-only",
    "certs authority",
    "certs broker kafka-0.kafka-headless.production.svc.cluster.local,10.0.0.7",
]
TABLES = [
    "trash list",
    "topic list",
    "topic describe NAME --all-configs",
    "topic rates --interval 1",
    "topic size",
    "topic size --by-partition",
    "topic delete-records NAME --before end --dry-run",
    "config get broker 0 --all --docs",
    "group list",
    "group describe NAME",
    "group describe counting",
    "group reset-offsets NAME --to end --topic NAME",
    "group resend jobs-NAME",
    "transaction list",
    "transaction describe NAME",
    "transaction find-hanging",
    "cluster status",
    "cluster balance --dry-run",
    "user list",
    "acl list",
    "acl list --topic NAME --readers",
    "changes --limit 20",
    "quota list",
    "certs show",
    "profile list",
    "schema list",
]
