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

    failed = cli(*search, *OFFSETS, code=1)

    assert ("0\n", True) == (failed.out, "Pass --value-as int for integers" in words(failed))
    assert "123456789\n" == cli(*search, "--value-as", "int").out


def test_the_advice_for_avro_that_resembles_an_integer_finds_it(cli, registry, avro, send, topic):
    send(avro[:5] + b"\xaa\xf1\5")
    search = ("consume", topic, "-e", "--value", "48213")

    assert "--schema-registry URL for data with a schema" in words(cli(*search, code=1))
    assert "48213\n" == cli(*search, "--schema-registry", registry.url).out


def test_an_integer_needs_no_evidence_if_the_registry_cannot_decode_it(cli, registry, avro, send, topic):
    send((123_456_789).to_bytes(8), avro[:5] + b"\1\1\1")
    search = ("consume", topic, "-e", *OFFSETS, "--filter", "value > `1000`")

    assert ["0", "1"] == cli(*search, "--schema-registry", registry.url).out.split()


def test_searches_of_long_keys_succeed(cli, broker, topic):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for key in (42, 1003, 20000, 123_456_789):
        producer.produce(topic, "text", key.to_bytes(8), partition=0)
        assert 0 == producer.flush(LIMIT_S)
    expected = {
        ("-k", "42"): ["0"],
        ("-k", "20000"): ["2"],
        ("-k", "ann"): [],
        ("--search", "1003"): ["1"],
        ("--search", "123456789"): ["3"],
        ("--filter", "key > `2000`"): ["2", "3"],
    }

    for search, offsets in expected.items():
        done = cli("consume", topic, "-e", *OFFSETS, *search)
        assert (offsets, "") == (done.out.split(), done.err)


def test_a_doubt_about_integers_is_reported_with_other_failures(cli, avro, send, topic):
    search = ("consume", topic, "-e", "--value", "48213")
    send((123_456_789).to_bytes(8), b"\x1f\x8b\x08")

    failed = words(cli(*search, code=1))
    cli(*search, "--value-as", "hex")
    send(avro)

    assert ("--value-as int" in failed, "for example with --value-as hex" in failed) == (True, True)
    assert "--value-as int" in words(cli(*search, code=1))


def test_skipped_records_are_counted_when_the_search_stops(cli, avro, send, topic):
    send(b"plain", b"plain", avro)

    assert "2 records were skipped" in cli("consume", topic, "-e", "--filter", "value.n", code=1).err
