"""The options that make brokers a cluster."""

import pytest

from kbroker.config import Settings
from kbroker.errors import StartError

VOTERS, SEED, COUNT = "kbroker.cluster.voters", "kbroker.cluster.seed", "kbroker.cluster.voter.count"
OPEN = "kbroker.cluster.open"


@pytest.mark.parametrize("given", [{}, {VOTERS: ""}, {VOTERS: "0@a:1"}, {COUNT: "1", SEED: "a:1"}])
def test_a_broker_without_other_voters_runs_alone(given):
    assert Settings(given).cluster is None


@pytest.mark.parametrize(
    "text", ["0@a:1,1@b:2,7@[::1]:3", ' "7@[::1]:3, 0 @ a:1 ,1@b:2"\r', "0@SSL://a:1,1@b:2,7@[::1]:3"]
)
def test_voters_are_read_as_people_type_them(text):
    voters = Settings({VOTERS: text}).cluster.voters

    assert [(0, ("a", 1)), (1, ("b", 2)), (7, ("::1", 3))] == list(voters.items())


@pytest.mark.parametrize("given", [{}, {OPEN: "true"}])
def test_with_only_a_seed_a_broker_joins_and_never_founds(given):
    assert ({}, (("a", 1),)) == Settings({SEED: "a:1"} | given).cluster


@pytest.mark.parametrize("given", [{}, {COUNT: "5"}, {VOTERS: "7@a:1"}])
def test_an_open_broker_is_the_only_founder(given):
    assert [7] == list(Settings({OPEN: "true", "node.id": "7"} | given).cluster.voters)


def test_with_a_seed_the_lowest_ids_vote():
    cluster = Settings({SEED: "kafka:9093", COUNT: "3", "node.id": "5"}).cluster

    assert ({0: None, 1: None, 2: None}, (("kafka", 9093),)) == cluster


@pytest.mark.parametrize(
    "given, said",
    [
        ({VOTERS: "a:1,b:2"}, "is not in the format ID@HOST:PORT"),
        ({VOTERS: "0@,1@b:2"}, "an address is missing"),
        ({VOTERS: "0@a:1 1@b:2"}, "Separate multiple addresses with commas"),
        ({VOTERS: "0@a:1,0@b:2"}, "the id 0 twice"),
        ({VOTERS: "0@a:1,1@a:1"}, "a:1 twice"),
        ({VOTERS: ",".join(f"{id}@a:{id + 1}" for id in range(10))}, "the maximum is 9"),
        ({VOTERS: "1@a:1"}, "cannot join broker 1"),
        ({VOTERS: "0@a:1,1@b:2", SEED: "a:1"}, "Remove one of them"),
        ({VOTERS: "0@a:1,1@b:2", COUNT: "3"}, "lists 2"),
        ({VOTERS: "0@a:1,1@b:2", "broker.session.timeout.ms": "9"}, "too short"),
        ({COUNT: "3"}, "--seed HOST:PORT"),
    ],
)
def test_options_that_name_no_cluster_are_refused_with_the_cure(given, said):
    with pytest.raises(StartError, match=said):
        Settings(given)


def test_brokers_that_are_told_to_use_tls_do_not_fall_back_to_plain_text():
    given = {"listeners": "PLAINTEXT://:1,SASL_SSL://:2", "security.inter.broker.protocol": "SSL"}

    assert Settings(given).cluster is None
    with pytest.raises(StartError, match="SSL does not match any listener"):
        Settings(given | {VOTERS: "0@a:1,1@b:1"})
