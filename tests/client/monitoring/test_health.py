"""The judgement of a survey: conditions of partitions, and the brokers that may stop."""

import pytest

from kbroker.cli.diagnosis.partitions import check_health
from kbroker.client.admin.survey import Member, MinInSync, Quorum, Survey
from kbroker.client.connection import Address
from kbroker.client.monitoring.health import Health
from kbroker.protocol.messages.cluster import OngoingPartitionReassignment
from kbroker.protocol.messages.metadata import MetadataResponsePartition, MetadataResponseTopic
from kbroker.protocol.messages.own import DescribeBackupResponse, Refusal, Saturation

MAJORITY, ALL_THREE = MinInSync(2), MinInSync(3, is_set=True)


def health(replicas, isr, *, least=MAJORITY, down=(), voters=(0, 1, 2), are_brokers=True, **facts):
    """Brokers 0 to 3, and one partition that the first member of `isr` leads."""
    part = MetadataResponsePartition(leader_id=isr[0] if isr else -1, replica_nodes=replicas, isr_nodes=isr)
    members = {id: Member(Address("host", id), None, id in down) for id in range(4)}
    quorum = Quorum(True, 0, frozenset(voters), are_brokers)
    topics = [MetadataResponseTopic(name="t", partitions=[part])]
    return Health(Survey(members, topics, quorum, min_in_sync={"t": least}, **facts))


@pytest.mark.parametrize(
    "judged, condition, reason, doctor",
    [
        (health([0, 1, 2], [0, 1, 2]), "healthy", None, "ok"),
        (health([0, 1, 2], [0, 1], down=[2]), "under-replicated", "broker 2 is down", "warning"),
        (health([0, 1, 2], [0, 1], least=ALL_THREE), "refuses-writes",
         "acks=all needs 3 in sync: broker 2 is not in sync", "failed"),
        (health([0, 1], [0, 1], silent={1}), "refuses-writes", "acks=all needs 2 in sync: broker 1 is silent", "failed"),
        (health([0, 1], [0, 1], silent={0}), "offline",
         "its leader, broker 0, does not respond. Other clients may still reach it", "failed"),
        (health([3], [], down=[3]), "offline", "no leader: broker 3 is down", "failed"),
        (health([0], [0], least=ALL_THREE), "healthy", None, "ok"),
        (health([0], [0], refusals={("t", 0): Refusal(reason="full")}), "refuses-writes", "full", "failed"),
        (health([3, 0], [0], moves={("t", 0): OngoingPartitionReassignment(adding_replicas=[3])}), "healthy", None, "ok"),
    ],
)  # fmt: skip
def test_a_partition_has_its_condition_and_the_reason(judged, condition, reason, doctor):
    [partition] = judged.partitions

    assert (condition, reason) == (partition.condition, partition.reason)
    assert (doctor, doctor != "failed") == (check_health(judged)[0].status, judged.ok)


@pytest.mark.parametrize(
    "facts, absent",
    [
        ({"down": [3]}, None),
        ({"unseen_brokers": frozenset({3})}, None),
        ({"down": [3], "unseen_brokers": frozenset({3})}, "broker 3 is down"),
        ({"silent": {3}, "hidden_topics": frozenset({"hidden"})}, "broker 3 is silent"),
    ],
)
def test_an_outage_is_possible_if_a_broker_is_absent_and_topics_are_hidden(facts, absent):
    outage = health([0, 1, 2], [0, 1, 2], **facts).possible_outage

    assert absent == (outage and outage.partition(",")[0])


def test_unread_configs_are_named_without_the_right_to_describe_the_cluster():
    survey = Survey({}, [], Quorum(is_denied=True), min_in_sync={"t": MinInSync(is_denied=True)})

    assert "t cannot be checked without DESCRIBE_CONFIGS on the topic" == Health(survey).unchecked_topics


@pytest.mark.parametrize(
    "judged, may_stop",
    [
        (health([0, 1, 2], [0, 1, 2]), [0, 1, 2, 3]),
        (health([0, 1, 2], [0, 1, 2], stopping={2}), [2, 3]),
        (health([0, 1, 3], [0, 1, 3], down=[2]), [2, 3]),  # the other voters are the majority
        (health([1, 2, 3], [1, 2], down=[3]), [0, 3]),  # the partition has no replica to spare
        (health([1, 2, 3], [1, 2, 3], voters=(7, 8, 9), are_brokers=False), [0, 1, 2, 3]),  # Kafka's
        (health([0, 1, 2], [0, 1, 2], voters=(0, 1, 9)), [2, 3, 9]),  # an unregistered voter is down
    ],
)
def test_a_broker_may_stop_if_voters_and_partitions_can_spare_it(judged, may_stop):
    assert may_stop == [each.id for each in judged.brokers if each.may_stop]


def test_an_outage_names_the_topics_of_users_before_the_internal_ones():
    def offline(name, count, **more):
        parts = [
            MetadataResponsePartition(partition_index=n, leader_id=-1, replica_nodes=[0])
            for n in range(count)
        ]
        return MetadataResponseTopic(name=name, partitions=parts, **more)

    topics = [offline("__consumer_offsets", 50, is_internal=True), offline("orders", 1)]
    members = {0: Member(Address("host", 0), None, True)}
    judged = Health(Survey(members, topics, Quorum(True, 0, frozenset([0]), True)))

    assert ["orders-0", "__consumer_offsets-0"] == [each.name for each in judged.unhealthy[:2]]
    assert judged.verdict.startswith("reads or writes are refused by orders-0, ")


def test_doctor_warns_of_a_healthy_topic_that_can_lose_no_broker():
    [warning] = [each for each in check_health(health([0, 1], [0, 1])) if each.status == "warning"]

    assert "t will refuse writes as soon as one broker stops" == warning.detail
    assert [] == health([0, 1, 2], [0, 1, 2]).fragile_topics


def test_a_saturated_disk_names_its_waiting_leaders_in_one_list():
    [disk] = health([0], [0], saturations={0: Saturation(producers=2, leaders=[1, 2])}).saturated_disks

    assert disk.reason.startswith("it is delaying 2 producer connections and the records from leaders 1, 2. ")


@pytest.mark.parametrize(
    "urls, facts, of_controller, finding",
    [
        ("aaaa", {}, {}, None),
        ("aa", {}, {}, None),  # brokers 2 and 3 have nothing to back up
        ("aaaa", {}, {"problem": "a backup is in progress"}, ("warning", "a backup is in progress")),
        ("aaaa", {}, {"problem": "a backup is in progress", "failure": "denied"}, ("failed", "denied")),
        ("aaab", {}, {}, ("failed", "broker 3 has b")),
        ("a", {}, {}, ("failed", "have no bucket (1)")),
        ("a", {"silent": {1}}, {}, None),
        (" aaa", {}, {}, ("failed", "have no bucket (0)")),
        ("", {}, {}, None),
    ],
)
def test_the_doctor_fails_only_if_no_backup_can_succeed(urls, facts, of_controller, finding):
    """`urls` has one letter for each broker. Broker 0 is the controller, and broker 1 leads the partition."""
    urls = {id: url for id, url in enumerate(urls) if url != " "}
    backups = [
        DescribeBackupResponse(
            url=url, cluster_url="a", is_controller=not id, **({} if id else of_controller)
        )
        for id, url in urls.items()
    ]

    findings = check_health(health([1], [1], controller=0, backups=backups, bucket_urls=urls, **facts))

    found = [(each.status, finding[1] in each.detail) for each in findings if each.check == "backup"]
    assert ([(finding[0], True)] if finding else []) == found
