"""What people type who come from other tools, paste from documents or mix things up: each is told what helps."""

from __future__ import annotations

import re

import pytest

from kbroker.cli.advice.kafka_hints import ELSEWHERE


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("consume --topic orders", "Pass the topic as a positional argument, as in `kbroker consume TOPIC`"),
        ("consume -t orders", "Pass the topic as a positional argument, as in `kbroker consume TOPIC`"),
        (
            "group describe --group billing",
            "Pass the group as a positional argument, as in `kbroker group describe GROUP`",
        ),
        ("topic --list", "Use `kbroker topic list`"),
        ("topic --create --topic orders", "Use `kbroker topic create`"),
        (
            "consume orders --from-beginning",
            "starts at the beginning by default. Use --from to start elsewhere",
        ),
        ("consume orders --max-messages 5", "Use -n N to stop after N records"),
        ("consume orders -o beginning", "Use --from for the start position"),
        ("produce orders --broker-list localhost:9092", "Specify the cluster with -b HOST:PORT"),
        (
            "topic describe -x",
            "If a name starts with a dash, put -- before it, as in `kbroker topic describe -- -x",
        ),
        (
            "topic delete --topic orders",
            "Pass the topic as a positional argument, as in `kbroker topic delete TOPIC`",
        ),
        ("topic rm orders", "Use `kbroker topic delete`"),
        ("topic config orders", "No such command 'config'"),
        ("group reset billing", "Use `kbroker group reset-offsets`"),
        ("group offset-delete billing", "Use `kbroker group delete-offsets`"),
        ("group delete-offset billing", "Did you mean delete-offsets?"),
        ("topic lsit", "Did you mean list?"),
        ("topic consume orders", "Use `kbroker consume TOPIC`"),
        ("cluster quotas alter", "Use `kbroker quota`"),
        ("consume orders localhost:9092", "Use -b HOST:PORT to specify the cluster"),
        ("group show billing", "Use `kbroker group describe`"),
        ("list topics", "Use `kbroker topic list` or `kbroker group list`"),
        ("help", "Use `kbroker --help`"),
        ("stop", "To stop a broker, press Ctrl-C or send it SIGTERM"),
        ("status", "Use `kbroker doctor`"),
        ("serve", "Use `kbroker start`"),
        ("nonsense", "Available commands: start, dev, topic, produce"),
        ("doctor localhost:9092", "Specify the cluster with -b HOST:PORT"),
        ("config get orders", "Put the resource type before the name, as in `kbroker config get topic NAME`"),
        ("start server.properties", "Pass a configuration file with --config FILE"),
        ("start --node-id 1", "Use --set node.id=N"),
        ("start --override num.partitions=3", "Use --set NAME=VALUE"),
        ("produce orders -m hello", "To send a value, run `echo VALUE | kbroker produce TOPIC`"),
        ("produce orders --file a.txt", "a file as one record, run `kbroker produce TOPIC FILE`"),
        ("consume orders --since 1h", "Use --from with a time, such as 1h"),
        ("consume orders --json", "Use -o json to print JSON"),
        ("group reset-offsets billing --by-duration PT1H", "Use --to 1h for an hour ago"),
        ("topic create orders --retention 1d", "Use -c retention.ms=7d"),
        ("produce orders hello you", "pass it on stdin with `echo 'hello you' | kbroker produce orders"),
        ("produce orders localhost:9092", "Specify the cluster with -b HOST:PORT"),
        ("produce orders -p -1", "Omit -p to partition records by key"),
        ("consume -L", "Use `kbroker topic list`"),
        (
            "topic delete orders \u2013b other:9092",
            "'\u2013b' begins with a typographic dash. Retype",
        ),
        (
            "group delete billing \u2014command-config x",
            "'\u2014command-config' begins with a typographic dash",
        ),
        (
            "produce orders -K ",
            "--key-separator is empty. Specify the text that separates the key from the value",
        ),
        ("topic describe \udce4", "'\ufffd' is not in UTF-8. Is this terminal set to another encoding?"),
    ],
)
def test_another_tools_syntax_is_refused_with_kbrokers_equivalent(cli, line, said):
    assert said in cli(*line.split(" "), code=2).err


@pytest.mark.parametrize(
    "line",
    [
        ["topic", "create", "huge", "-p", "99999999999"],
        ["topic", "create", "huge", "-r", "99999"],
        ["topic", "describe", "x" * 40_000],
        ["group", "delete", "x" * 40_000],
        ["config", "set", "topic", "orders", f"x={'x' * 40_000}"],
        ["config", "get", "broker", "\xb2"],
        ["consume", "orders", "-p", "0,1"],
    ],
)
def test_what_fits_into_no_request_is_refused_as_a_mistake_in_the_line(cli, line):
    assert 1 == cli(*line, code=2).err.count("Error: ")


@pytest.mark.parametrize(
    "line", ["topic delete orders --dry-run", "produce orders --timeout 5", "produce orders -x"]
)
def test_a_hint_that_is_true_of_another_verb_is_not_given(cli, line):
    """Without --dry-run, `topic delete` deletes."""
    said = cli(*line.split(), code=2).err

    assert not re.search("--execute|consume|until Ctrl-C|put -- before", said), said


@pytest.mark.parametrize("subcommand", ELSEWHERE)
def test_each_hint_is_for_an_option_that_its_verb_lacks_and_names_options_that_it_has(cli, subcommand):
    help_text = cli(*subcommand.split(), "--help").out
    own = set(re.findall(r"(?<= )--?[A-Za-z][\w-]*", help_text.partition("Options:")[2]))

    for option, hint in ELSEWHERE[subcommand].items():
        assert hint in cli(*subcommand.split(), option, code=2).err
        if "kbroker " not in hint:
            assert set(re.findall(r"(?<![\w-])(?:--[a-z-]+|-[a-zK])\b", hint)) <= own, hint


@pytest.mark.parametrize(
    "line",
    [
        "topic delete-config",
        "topic undelete",
        "topic select",
        "group delete-member",
        "cluster move",
        "cluster drain",
        "remove",
    ],
)
def test_a_verb_that_destroys_more_is_never_suggested(cli, line):
    said = cli(*line.split(), code=2).err

    assert "Available commands:" in said
    assert not re.search("mean|Use `", said)


def test_a_partition_is_a_number_of_plain_digits(cli, topic):
    def reset(partitions):
        return cli("group", "reset-offsets", "plain", "--to", "0", "-t", f"{topic}:{partitions}", code=None)

    assert "has no partition '\xb2'. Its partition count is 3" in reset("\xb2").err
    assert [["0"], ["2"]] == [row[1:2] for row in reset("0, 2").rows]


def test_a_long_dash_deletes_nothing(cli, broker, topic):
    """The option behind it would not count: this cluster's topic would go in place of another's."""
    cli("topic", "delete", topic, "\u2013b", "localhost:1", code=2)

    assert topic in broker.topics()


def test_an_output_is_named_in_capitals_too(cli, topic):
    assert [] == cli("consume", topic, "-e", "-o", "JSON").lines


def test_a_record_key_given_as_the_tls_key_option_gets_a_hint(cli, topic):
    failed = cli("produce", topic, "--key", "k1", stdin=b"x\n", code=1)

    assert (
        "--key expects a TLS private key file, but k1 is not a file; to set a record's key, use -k"
        in failed.err
    )
    assert "| kbroker produce TOPIC -K :" in failed.err


def test_the_hint_for_the_tls_key_option_fits_the_command(cli, topic):
    consuming = cli("consume", topic, "--key", "ann", code=1).err

    assert "ann is not a file; use -k KEY to print only the records with that key" in consuming
    assert cli("topic", "list", "--key", "ann", code=1).err.endswith("ann is not a file; check its path\n")


def test_a_name_that_begins_with_a_dash_is_accepted_after_a_double_dash(cli):
    assert "created -x-y with 1 partition and 1 replica\n" == cli("topic", "create", "--", "-x-y").out
    assert "deleted -x-y\n" == cli("topic", "delete", "--yes", "--", "-x-y").out


@pytest.mark.parametrize(
    "line",
    [
        "config get topic {} RETENTION.MS",
        "config set topic {} RETENTION.MS=5",
        "topic create capitals -c RETENTION.MS=5",
        "topic alter {} -u Retention.Ms",
    ],
)
def test_a_config_in_capitals_is_named_in_small_letters(cli, topic, line):
    assert "retention.ms" in cli(*line.format(topic).split(), code=1).err
