"""`kbroker topic rates`."""

import pytest

from tests.cli.conftest import ending

pytestmark = pytest.mark.slow


def test_idle_topics_have_the_rate_zero_and_a_mistyped_one_is_refused(cli, topic):
    [row] = cli("topic", "rates", topic, "--interval", 1, "-o", "json").json

    assert (topic, 0, 0) == (row["topic"], row["records_per_second"], row["bytes_per_second"])
    assert "there is no topic 'mistyped'" in cli("topic", "rates", "mistyped", code=1).err


def test_a_watch_shows_the_written_topic_first_and_outlives_a_deleted_one(cli, broker, process, topic):
    idle = broker.create_topic(f"a-{topic}")
    watching = process("topic", "rates", idle, topic, "--watch", "--interval", "1")

    def measurement():
        return [watching.stdout.readline().decode().split("\t")[:3] for _ in range(2)]

    assert [[idle, "0.00", "0"], [topic, "0.00", "0"]] == measurement()
    cli("produce", topic, stdin=b"x" * 1000 + b"\n")
    while (rows := measurement())[0][0] == idle:
        pass
    assert (topic, True) == (rows[0][0], float(rows[0][1]) > 0)

    broker.delete_topic(idle)
    while [idle, "-", "-"] not in (rows := measurement()):
        assert {idle, topic} == {row[0] for row in rows}
    ending(watching)
