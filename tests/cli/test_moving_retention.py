"""`kbroker export` followed by `import` or `apply` keeps the retention that topics inherit from their brokers."""

import pytest

from kbroker.testing import Broker

pytestmark = pytest.mark.slow

KEEPING = {"log.retention.ms": "-1", "log.cleanup.policy": "delete,compact", "log.retention.bytes": "5000"}


@pytest.fixture(scope="module")
def keeping():
    with Broker(KEEPING) as running:
        yield running


@pytest.fixture
def name(topic):
    """A topic name that neither broker has."""
    return f"{topic}.ledger"


@pytest.fixture
def exported(cli, name, tmp_path):
    """Create the topic on a broker, and return a file with that broker's export."""

    def export(source, *options):
        source.create_topic(name)
        cli("export", tmp_path / "file", *options, "-b", source.bootstrap_servers)
        return tmp_path / "file"

    return export


@pytest.fixture
def target():
    with Broker() as running:
        yield running


def own_configs(cli, broker, name):
    topics = cli("export", "-b", broker.bootstrap_servers).json["topics"]
    return next(each.get("configs", {}) for each in topics if each["name"] == name)


@pytest.mark.parametrize("by_prefix", [False, True])
@pytest.mark.parametrize("subcommand", ["import", "apply"])
def test_inherited_retention_is_set_where_the_new_brokers_differ(
    cli, keeping, target, exported, name, subcommand, by_prefix
):
    file = exported(keeping, *["--prefix", name] * by_prefix)

    cli(subcommand, file, "-b", target.bootstrap_servers)

    wanted = {"retention.ms": "-1", "cleanup.policy": "delete,compact", "retention.bytes": "5000"}
    assert wanted == own_configs(cli, target, name)
    for broker in keeping, target:
        assert "" == cli("apply", file, "--check", "-b", broker.bootstrap_servers).out


def test_default_retention_is_kept_under_brokers_with_a_shorter_one(cli, target, exported, name):
    file = exported(target)

    with Broker({"log.retention.hours": "1"}) as shorter:
        cli("import", file, "-b", shorter.bootstrap_servers)

        assert {"retention.ms": "604800000"} == own_configs(cli, shorter, name)


def test_a_skipped_config_gets_the_default_of_the_new_brokers(cli, keeping, target, exported, name):
    cli("import", exported(keeping), "--skip-config", "retention.*", "-b", target.bootstrap_servers)

    assert {"cleanup.policy": "delete,compact"} == own_configs(cli, target, name)


def test_an_existing_topic_gets_the_retention_only_with_the_flag(cli, keeping, target, exported, name):
    importing = "import", exported(keeping, "--prefix", name), "-b", target.bootstrap_servers
    target.create_topic(name)

    assert "retention.ms=-1. Pass --alter-existing" in " ".join(cli(*importing, code=1).err.split())
    cli(*importing, "--alter-existing")
    cli("topic", "alter", name, "-c", "retention.ms=1d", "-b", target.bootstrap_servers)
    assert "it keeps retention.ms=86400000" in cli(*importing).err
    cli(*importing, "--alter-existing")

    assert "-1" == own_configs(cli, target, name)["retention.ms"]


@pytest.mark.parametrize(
    ("policy", "inherited", "code", "words"),
    [
        ("compact", "retention.ms: -1", 0, ""),
        ("delete", "delete.retention.ms: 999999999, min.compaction.lag.ms: 1000", 0, ""),
        ("delete", "retention.ms: 1000", 0, "it keeps retention.ms=604800000, which it inherits"),
        ("delete", "retention.bytes: 1000", 0, "it keeps retention.bytes=-1"),
        ("compact", "max.compaction.lag.ms: 1000", 0, "it keeps max.compaction.lag.ms="),
        (None, "cleanup.policy: 'compact,delete'", 0, "it keeps cleanup.policy=delete"),
        (None, "cleanup.policy: compact", 1, "exists without cleanup.policy=compact"),
        ("compact,delete", "retention.ms: -1", 1, "exists without retention.ms=-1"),
        ("compact", "delete.retention.ms: 999999999", 1, "exists without delete.retention.ms="),
        ("compact", "min.compaction.lag.ms: 1000", 1, "exists without min.compaction.lag.ms="),
    ],
)
def test_an_inherited_config_fails_an_import_only_if_the_existing_topic_would_lose_records(
    cli, broker, name, tmp_path, policy, inherited, code, words
):
    configs = {"cleanup.policy": policy} if policy else {}
    cli("topic", "create", name, *["-c", f"cleanup.policy={policy}"] * bool(policy))
    (file := tmp_path / "file").write_text(
        f"topics: [{{name: {name}, configs: {configs}, inherited: {{{inherited}}}}}, {{name: {name}.new}}]"
    )

    error = " ".join(cli("import", file, code=code).err.split())

    assert words in error if words else "differs" not in error
    assert "does not show it" not in error
    assert configs == own_configs(cli, broker, name)


@pytest.mark.parametrize(
    ("inherited", "words"), [("{segment.ms: 1h}", "unknown field `segment.ms`"), ("7d", "must be a mapping")]
)
def test_only_retention_configs_can_be_inherited(cli, name, tmp_path, inherited, words):
    (tmp_path / "file").write_text(f"topics: [{{name: {name}, inherited: {inherited}}}]")

    assert words in cli("import", tmp_path / "file", code=1).err
