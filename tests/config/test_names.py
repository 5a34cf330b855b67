"""Names that no option has: of plug-ins, which a file may carry, and mistyped ones, which must not pass."""

import pytest

from kbroker.config import ConfigOp, ResourceType, Settings
from kbroker.config.alter import SET
from kbroker.config.checks import check_alter
from kbroker.errors import KafkaError, StartError

# As the files of distributions and the guides of plug-ins have them: Confluent Platform, Cruise Control, Ambari, Strimzi,
# Open Policy Agent, Ranger, and an authorizer or reporter that somebody wrote for themselves.
OF_PLUGINS = """
confluent.balancer.enable
confluent.license.topic.replication.factor
confluent.metadata.topic.replication.factor
confluent.security.event.logger.exporter.kafka.topic.replicas
cruise.control.metrics.reporter.bootstrap.servers
cruise.control.metrics.topic.auto.create
external.kafka.metrics.exclude.prefix
kafka.ganglia.metrics.reporter.enabled
kafka.rest.ssl.truststore.location
kafka.timeline.metrics.maxRowCacheSize
kerberos.auth.enable
ldap.java.naming.provider.url
ldap.ssl.truststore.location
oauth.token.endpoint.uri
opa.authorizer.cache.maximum.size
ranger.plugin.kafka.policy.rest.url
strimzi.authorization.ssl.truststore.type
public.key.path
com.example.audit.topic
audit.ssl.keystore.location
"""

MISTYPED = """
num.partitons          num.partitions
nmu.partitions         num.partitions
NUM.PARTITIONS         num.partitions
Num.Partitions         num.partitions
num_partitions         num.partitions
num-partitions         num.partitions
numPartitions          num.partitions
KAFKA_NUM_PARTITIONS   num.partitions
kafka.num.partitions   num.partitions
partitions             num.partitions
listners               listeners
advertise.listeners    advertised.listeners
adversited.listeners   advertised.listeners
logs.dirs              log.dirs
log.retention.hour     log.retention.hours
offset.topic.replication.factor    offsets.topic.replication.factor
enable.auto.create.topics          auto.create.topics.enable
sokcet.request.max.bytes           socket.request.max.bytes
ssl.truststore.loction             ssl.truststore.location
transaction.state.log.min.isrr     transaction.state.log.min.isr
kbroker-fsync-before-ack           kbroker.fsync.before.ack
"""


@pytest.fixture
def start(tmp_path):
    """`start(text)`: the settings from a server.properties with this text."""
    file = tmp_path / "server.properties"

    def load(text):
        file.write_text(text)
        return Settings.load(file)

    return load


def test_options_of_plugins_are_named_all_at_once(start):
    names = OF_PLUGINS.split()

    assert sorted(names) == start("".join(f"{name}=1\n" for name in names)).ignored


@pytest.mark.parametrize("line", MISTYPED.strip().splitlines())
def test_a_mistyped_option_is_refused_with_the_right_name(start, line):
    typed, meant = line.split()

    with pytest.raises(StartError) as refused:
        start(f"{typed}=1\n")

    assert str(refused.value).endswith(
        f" line 1: {typed} is not a Kafka or kbroker option: did you mean {meant}?"
    )


@pytest.mark.parametrize("text", ["services:\n  kafka:\n", "data.dir=/data", "max-players=20"])
def test_what_is_no_server_properties_is_refused(start, text):
    with pytest.raises(StartError, match="is not a Kafka or kbroker option"):
        start(text)


def test_a_file_of_another_kind_is_refused_by_its_first_lines(start):
    with pytest.raises(StartError) as refused:
        start("".join(f"setting-{number}=1\n" for number in range(10_000)))

    first, *others = str(refused.value).split("\n  ")

    assert ("at least 20 options are wrong:", 20) == (first, len(others))


@pytest.mark.parametrize("name", ["log.retention.days", "retention.hours"])
def test_an_option_that_deletes_is_proposed_only_for_a_slip_of_the_keys(start, name):
    with pytest.raises(StartError, match=f"{name} is not a Kafka or kbroker option") as refused:
        start(f"{name}=7\n")

    assert "did you mean" not in str(refused.value)


def test_all_that_is_wrong_in_a_file_is_told_at_once(start):
    with pytest.raises(StartError) as refused:
        start(
            "num.partitons=3\nconfluent.balancer.enable=true\nnode.id=one\nport=9094\nlog.retention.hours=1\n"
        )

    first, *others = str(refused.value).split("\n  ")

    assert "3 options are wrong:" == first
    assert ["num.partitons is", "node.id=one cannot", "port=9094 is"] == [
        " ".join(sentence.partition(f"server.properties line {line}: ")[2].split(" ")[:2])
        for line, sentence in zip((1, 3, 4), others, strict=True)
    ]


@pytest.mark.parametrize(
    "name, why",
    [
        ("confluent.balancer.enable", ". Plug-ins are not supported"),
        ("num.partitons", ": did you mean num.partitions?"),
        ("compression.codec", ": did you mean compression.type?"),
    ],
)
def test_a_running_broker_takes_no_options_of_plugins(name, why):
    """In a file they come from elsewhere; who sets one on a running broker expects an effect."""
    with pytest.raises(KafkaError, match="Unknown config name: ") as refused:
        check_alter(Settings({}), ResourceType.BROKER, "0", [ConfigOp(name, SET, "1")], {})

    assert refused.value.message.endswith(f"{name}{why}")
