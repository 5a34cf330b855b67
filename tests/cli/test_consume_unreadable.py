"""`kbroker consume` with records that it cannot decode, now or ever."""

import pytest
from confluent_kafka import Producer

from kbroker.testing import SchemaRegistry
from tests.cli.conftest import LIMIT_S
from tests.support.registry import Api

pytestmark = pytest.mark.slow

OFFSETS = ("-f", "%o\\n")
UNKNOWN = b"\0\0\1\2\3\x06Ann"


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker, topic="_schemas-of-consume") as running:
        yield running
    broker.delete_topic("_schemas-of-consume")


@pytest.fixture(scope="module")
def avro(registry):
    """The number 4821300 in Avro."""
    return b"\0" + Api(registry.url).register("numbers-value", '"long"').to_bytes(4) + b"\xe8\xc4\xcc\4"


@pytest.fixture
def send(broker, topic):
    """Produce values to partition 0 in one batch."""

    def send(*values):
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 10_000})
        producer.list_topics(topic, LIMIT_S)
        for value in values:
            producer.produce(topic, value, "k", partition=0, headers={"source": "web"})
        assert 0 == producer.flush(LIMIT_S)

    return send


def words(done):
    return " ".join(done.err.split())


@pytest.mark.parametrize("search", [(), ("--value", "48213"), ("-k", "k")])
def test_a_group_stops_at_the_record_for_which_the_registry_fails(
    cli, registry, avro, send, topic, nobody, search
):
    send(b"48213", avro, b"48213")
    consume = ("consume", topic, "-e", "-g", topic, *search, "--schema-registry")

    failed = cli(*consume, nobody, code=1)

    assert "48213\n" == failed.out
    assert f"at offset 1: the schema registry at http://{nobody} cannot be reached" in words(failed)
    assert "Start the registry" in words(failed)
    assert "4821300\n48213\n" == cli(*consume, registry.url).out


@pytest.mark.parametrize(
    "search", [("--value", "48213"), ("--search", "48213"), ("--filter", "value > `48000`")]
)
def test_a_filter_stops_at_a_record_that_needs_a_registry(cli, registry, avro, send, topic, search):
    send(b"48213", b"1", avro, b"48213")
    consume = ("consume", topic, "-e", "-g", topic, *OFFSETS)

    failed = cli(*consume, *search, code=1)

    assert ["0"] == failed.out.split()
    assert "offset 2: the filter cannot read its value" in words(failed)
    assert "Pass --schema-registry URL, or search the stored bytes with --value-as text" in words(failed)
    assert ["2", "3"] == cli(*consume, "--schema-registry", registry.url).out.split()
    assert ["0", "3"] == cli("consume", topic, "-e", *OFFSETS, *search, "--value-as", "text").out.split()


def test_a_batch_in_which_nothing_resembles_the_text_is_not_skipped(cli, registry, avro, send, topic):
    send(b"text", avro)
    search = ("consume", topic, "-e", "--value", "48213")

    assert "no schema registry is configured" in words(cli(*search, code=1))
    assert "4821300\n" == cli(*search, "--schema-registry", registry.url).out


@pytest.mark.parametrize(
    "options",
    [
        (),
        ("-k", "k"),
        ("-H", "source"),
        ("--filter", "offset >= `0`"),
        ("--value-as", "hex"),
        ("--value-as", "auto"),
    ],
)
def test_no_registry_is_needed_unless_a_filter_reads_a_schema(cli, avro, send, topic, options):
    send(avro, b"text")

    assert ["0", "1"] == cli("consume", topic, "-e", *OFFSETS, *options).out.split()


def test_a_search_passes_a_record_that_can_never_be_decoded_and_then_fails(cli, registry, avro, send, topic):
    send(b"plain", UNKNOWN, avro[:-1] + b"\xff", b'{"n": 1}')
    consume = ("consume", topic, "-e", *OFFSETS, "--schema-registry", registry.url)

    failed = cli(*consume, "-g", topic, "--filter", "value.n", code=1)

    assert ["3"] == failed.out.split()
    assert "offset 1 was skipped, because the filter cannot read its value: the schema registry" in words(
        failed
    )
    assert "2 records could not be decoded" in words(failed)
    assert "" == cli(*consume, "-g", topic).out
    assert ["0", "1", "2", "3"] == cli(*consume).out.split()


def test_the_advice_for_an_ambiguous_integer_finds_it(cli, send, topic):
    send((123_456_789).to_bytes(8))
    search = ("consume", topic, "-e", "--value", "123456789")

    assert "specify it with --value-as" in words(cli(*search, code=1))
    assert "123456789\n" == cli(*search, "--value-as", "int").out


def test_skipped_records_are_counted_when_the_search_stops(cli, avro, send, topic):
    send(b"plain", b"plain", avro)

    assert "2 records were skipped" in cli("consume", topic, "-e", "--filter", "value.n", code=1).err
