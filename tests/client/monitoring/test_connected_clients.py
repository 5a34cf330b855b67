"""The rows of connected clients, and the quota that each proposes."""

import pytest

from kbroker.client.monitoring.connected_clients import rows_of
from kbroker.protocol.messages.own import ConnectedClient
from kbroker.text.quota_options import quota_arguments


def arguments(row):
    return quota_arguments(*row["quota"]) if row["quota"] else []


def client(**fields):
    return ConnectedClient(**{"user": "ann", "client_id": "app", "address": "a", "connections": 1} | fields)


def test_a_client_is_added_up_over_the_brokers_and_the_busiest_comes_first():
    rows = rows_of(
        {
            0: [client(client_id="reader", sent_bytes=50), client(received_bytes=40, throttled_share=0.1)],
            2: [client(received_bytes=20, throttled_share=0.3)],
        }
    )

    keys = "client_id", "connections", "brokers", "bytes_in_per_second", "throttled_percent"
    assert [["app", 2, [0, 2], 60, 30], ["reader", 1, [0], 0, 0]] == [
        [row[key] for key in keys] for row in rows
    ]


def test_the_proposal_halves_what_all_addresses_send_to_the_busiest_broker():
    rate = {"producer_byte_rate": 1 << 20}

    rows = rows_of({0: [client(**rate)], 1: [client(**rate), client(address="b", **rate)]})

    words = ["--user", "ann", "--client-id", "app", "producer_byte_rate=1024KiB"]
    assert [words, words] == [arguments(row) for row in rows]


@pytest.mark.parametrize(
    "usage, limits",
    [
        ({"consumer_byte_rate": 900, "request_percentage": 1}, "request_percentage=0.5"),
        ({"consumer_byte_rate": 12_000, "request_percentage": 1}, "consumer_byte_rate=6000"),
        ({"producer_byte_rate": 68 << 10, "consumer_byte_rate": 298}, "producer_byte_rate=34KiB"),
        (
            {"producer_byte_rate": 68 << 10, "request_percentage": 50},
            "producer_byte_rate=34KiB request_percentage=25",
        ),
        ({"producer_byte_rate": 1, "request_percentage": 50}, "request_percentage=25"),
        ({"sent_bytes": 1e6, "request_percentage": 1.5}, "request_percentage=0.75"),
        ({}, "producer_byte_rate=1MiB consumer_byte_rate=1MiB"),
        ({"throttled_share": 1.0}, ""),
        ({"has_byte_limit": True}, ""),  # 1 MiB might raise it
    ],
)
def test_the_proposal_limits_what_the_client_uses(usage, limits):
    assert limits.split() == arguments(rows_of({0: [client(**usage)]})[0])[4:]


def test_a_client_that_a_quota_mostly_pauses_gets_no_proposal_from_the_time_between_its_bursts():
    paused = client(producer_byte_rate=4000, throttled_share=0.9)

    for row in rows_of({0: [paused, client(address="b", producer_byte_rate=100)]}):
        assert ([], True) == (arguments(row), "already throttled" in row["quota_note"])


@pytest.mark.parametrize(
    "usage, is_light",
    [
        ({"request_percentage": 0.006}, True),
        ({"producer_byte_rate": 1300}, True),
        ({"consumer_byte_rate": 1 << 20}, False),
        ({"request_percentage": 5}, False),
        ({}, False),
    ],
)
def test_half_of_almost_no_load_is_not_proposed(usage, is_light):
    [row] = rows_of({0: [client(**usage)]})

    assert (is_light, is_light) == (
        row["quota"] is None,
        "almost idle, so a quota of half its current load" in (row["quota_note"] or ""),
    )


@pytest.mark.parametrize("user", [{"is_user_shortened": True}, {"user": "*"}, {"user": "User:ann"}])
def test_a_user_that_no_command_can_name_gets_the_default_and_a_warning(user):
    [row] = rows_of({0: [client(**user)]})

    assert ["--default-user", "--client-id", "app"] == arguments(row)[:3]
    assert "limits each user" in row["quota_note"]


def test_a_proposal_names_the_other_clients_with_its_user_and_client_id():
    importer = client(received_bytes=1e6, producer_byte_rate=1e6, written_topics=["imports"])
    checkout = client(received_bytes=1, address="b", written_topics=["orders"])

    rows = rows_of({0: [importer, client(user="bob"), client(client_id="other")], 1: [checkout]})

    assert [
        "the proposed quota also matches app at b (writes orders)",
        "the proposed quota also matches app at a (writes imports)",
        None,
        None,
    ] == [row["quota_note"] for row in rows]


def test_a_proposal_for_the_default_client_id_names_three_of_the_users_clients_and_counts_the_rest():
    rows = rows_of({0: [client(client_id=name) for name in ("", *"vwxyz")] + [client(user="bob")]})

    assert rows[0]["quota_note"].endswith("also matches v at a, w at a, x at a and 2 more")


@pytest.mark.parametrize("name", ["rdkafka", "producer-1", "kafka-python-3.0.13", "aiokafka-producer-1"])
def test_a_single_row_with_a_librarys_default_id_has_a_warning_and_the_topics_of_all_brokers(name):
    [row] = rows_of(
        {node: [client(client_id=name, written_topics=[topic])] for node, topic in enumerate("tu")}
    )

    assert (["t", "u"], True) == (row["written_topics"], "several applications" in row["quota_note"])
