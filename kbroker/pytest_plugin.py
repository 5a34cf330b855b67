"""The pytest plug-in, which provides the `kafka_*` fixtures and the `kbroker_*` options.

pytest loads this module in every run through its entry point, so the module imports nothing from kbroker until a broker
is needed. It uses only features of pytest 7 and of the oldest pluggy that pytest 7 supports.
KBROKER_TEST_BOOTSTRAP=host:port runs the same tests against an external Kafka cluster.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest

BOOTSTRAP_VARIABLE = "KBROKER_TEST_BOOTSTRAP"
_SASL_VARIABLE = "KBROKER_TEST_SASL_BOOTSTRAP"
_PROFILE_VARIABLE = "KBROKER_PROFILE"
# A test's report shows this many characters from the end of each `kafka_cluster` broker's log.
REPORTED_LOG_CHARS = 8000
_BROKERS_ATTRIBUTE = "kbroker_cluster_brokers"
_OWN_ATTRIBUTE = "kbroker_own_brokers"
_EARLY_ATTRIBUTE = "kbroker_early_broker"
_EARLY_REGISTRY_ATTRIBUTE = "kbroker_early_registry"
_EXTERNAL_ATTRIBUTE = "kbroker_external_broker"
_ADDRESSES_ATTRIBUTE = "kbroker_addresses_by_variable"
_SUMMARY_KEY = "kbroker_summary"
# The headings in pytest's summary.
_LEFT_BEHIND = f"created on the cluster in {BOOTSTRAP_VARIABLE}, and left there"
_KEPT = "kept by reset(), because this test run did not create them"
_OTHER_ADDRESS = "tests that passed using kafka_cluster, although kbroker_env points to kafka_broker"
_EMPTY_RESTART = "restarted a broker without its data"
_ISOLATION_PLUGIN = "kbroker-isolate"
_SUMMARY_PLUGIN = "kbroker-left-behind"
CHAOS_MARKER = "kafka_chaos"
PORT_MAX = 65535


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the options. Their prefix is `kbroker`, because a project may already have options such as --kafka-port."""
    port = "port of kafka_broker on 127.0.0.1 (default: 0, any free port)"
    variables = "environment variable to set to the address of kafka_broker before conftest.py is imported"
    registry_variables = (
        "environment variable to set to the URL of kafka_schema_registry before conftest.py is imported"
    )
    file = "`kbroker apply` files (comma-separated) with the topics, configs and schemas to create for every fixture"
    altering = (
        f"allow --kbroker-apply to change resources that already exist in the {BOOTSTRAP_VARIABLE} cluster"
    )
    secure = "start the brokers of all fixtures with TLS, SCRAM and ACLs"
    isolate = "show each test only the records that the kbroker_apply topics received since the test began"
    group = parser.getgroup("kbroker")
    group.addoption("--kbroker-port", metavar="PORT", help=port)
    group.addoption("--kbroker-env", metavar="NAME", action="append", help=variables)
    group.addoption("--kbroker-registry-env", metavar="NAME", action="append", help=registry_variables)
    group.addoption("--kbroker-apply", metavar="FILE", help=file)
    group.addoption("--kbroker-alter-existing", action="store_true", help=altering)
    group.addoption("--kbroker-secure", action="store_true", help=secure)
    group.addoption("--kbroker-isolate", action="store_true", help=isolate)
    parser.addini("kbroker_isolate", isolate, type="bool", default=False)
    parser.addini("kbroker_secure", secure, type="bool", default=False)
    parser.addini("kbroker_alter_existing", altering, type="bool", default=False)
    parser.addini("kbroker_registry_env", registry_variables, type="args")
    parser.addini("kbroker_apply", file)
    parser.addini("kbroker_port", port)
    parser.addini("kbroker_env", variables, type="args")


@pytest.hookimpl(tryfirst=True)  # pytest-django imports the project's settings in this hook
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start `kafka_broker` before conftest.py is imported, if `kbroker_env` or `kbroker_registry_env` is set."""
    _start_early(early_config, early_config.known_args_namespace)


def _start_early(config: pytest.Config, options: Any) -> None:
    names, registry_names = (
        _variables(config, options, each) for each in ("kbroker_env", "kbroker_registry_env")
    )
    if not (names or registry_names) or hasattr(config, _EARLY_ATTRIBUTE):
        return
    undo = ExitStack()
    config.add_cleanup(undo.close)
    broker = _start_broker(config, options)
    undo.callback(broker.stop)
    setattr(config, _EARLY_ATTRIBUTE, broker)
    environment = undo.enter_context(pytest.MonkeyPatch.context())
    for name in names:
        environment.setenv(name, broker.bootstrap_servers)
    setattr(config, _ADDRESSES_ATTRIBUTE, {name: os.environ[name] for name in names})
    if registry_names:
        registry = undo.enter_context(_running_registry(config, options, broker))
        setattr(config, _EARLY_REGISTRY_ATTRIBUTE, registry)
        for name in registry_names:
            environment.setenv(name, registry.url)


def _variables(config: pytest.Config, options: Any, option: str) -> list[str]:
    names = [*config.getini(option), *(getattr(options, option) or ())]
    for name in names:
        if not re.fullmatch(r"[^\s=,\0]+", name):
            raise pytest.UsageError(f"{option}: {name!r} is not a variable name. Separate names with spaces")
    return names


def _applied_paths(config: pytest.Config, options: Any) -> list[str]:
    """Return the `kbroker_apply` files. Paths in pytest's config file are relative to that file's directory."""
    if named := options.kbroker_apply:
        folder = config.invocation_params.dir
    elif named := config.getini("kbroker_apply"):
        folder = config.inipath.parent if config.inipath else config.rootpath
    else:
        return []
    from kbroker.text.path_lists import paths_in

    values = named if isinstance(named, list) else [named]  # pyproject.toml may have a list
    return [path for value in values for path in paths_in(value, str(folder))]


def _apply(config: pytest.Config, options: Any, broker: Any, registry: Any = None) -> None:
    """Apply the `kbroker_apply` files, if any."""
    if not (options.kbroker_apply or config.getini("kbroker_apply")):
        return
    try:
        broker.apply(_applied_paths(config, options), schema_registry=registry)
    except ValueError as error:
        raise pytest.UsageError(f"kbroker_apply: {error}") from None


def _isolation_plugin(config: pytest.Config, options: Any) -> Any:
    """Return the plug-in of `kbroker_isolate`, and register it on first use. Return None if the option is not set."""
    if not (options.kbroker_isolate or config.getini("kbroker_isolate")):
        return None
    if not (options.kbroker_apply or config.getini("kbroker_apply")):
        raise pytest.UsageError(
            "kbroker_isolate has no topics to isolate. Set `kbroker_apply` to a file that declares the topics."
        )
    if not config.pluginmanager.has_plugin(_ISOLATION_PLUGIN):
        from kbroker.testing.isolation_plugin import IsolationPlugin

        config.pluginmanager.register(IsolationPlugin(), _ISOLATION_PLUGIN)
    return config.pluginmanager.get_plugin(_ISOLATION_PLUGIN)


@contextmanager
def _failing_plainly() -> Iterator[None]:
    """Turn a `UsageError` in a fixture into a failure without a traceback."""
    try:
        yield
    except pytest.UsageError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


@contextmanager
def _running_registry(config: pytest.Config, options: Any, broker: Any) -> Iterator[Any]:
    """Run the session's schema registry, and register the schemas from the `kbroker_apply` files."""
    from kbroker.testing import SchemaRegistry, StartError
    from kbroker.testing.ownership import TEST_REGISTRY_PREFIX

    # An external cluster may already have a registry, so use a unique topic there and delete it after the run.
    is_external = bool(os.environ.get(BOOTSTRAP_VARIABLE))
    topic = TEST_REGISTRY_PREFIX + os.urandom(8).hex() if is_external else "_schemas"  # noqa: TID251
    try:
        registry = SchemaRegistry(broker, topic=topic).start()
    except StartError as error:
        raise pytest.UsageError(str(error)) from None
    try:
        _apply(config, options, broker, registry)
        yield registry
    finally:
        registry.stop()
        if is_external and topic in broker.topics():
            broker.delete_topic(topic)


def _start_broker(config: pytest.Config, options: Any) -> Any:
    """Start the session's broker, and apply the `kbroker_apply` files to it."""
    broker = _start_empty_broker(config, options)
    try:
        _apply(config, options, broker)
        if plugin := _isolation_plugin(config, options):
            plugin.watch(broker, _applied_paths(config, options))
    except BaseException:
        broker.stop()
        raise
    return broker


def _start_empty_broker(config: pytest.Config, options: Any) -> Any:
    _ignore_profiles(config)
    if bootstrap := os.environ.get(BOOTSTRAP_VARIABLE):
        from kbroker.testing import ExternalBroker

        if _is_secure(config, options):
            raise pytest.UsageError(
                f"kbroker_secure cannot secure the external cluster in {BOOTSTRAP_VARIABLE}. "
                "Unset the variable, or run without `kbroker_secure`."
            )
        may_alter = options.kbroker_alter_existing or config.getini("kbroker_alter_existing")
        sasl_servers = os.environ.get(_SASL_VARIABLE)
        external = ExternalBroker(bootstrap, alter_existing=may_alter, sasl_servers=sasl_servers).start()
        setattr(config, _EXTERNAL_ATTRIBUTE, external)
        return external
    from kbroker.errors import StartOption
    from kbroker.testing import Broker, StartError

    port = _port(config, options)
    try:
        broker = Broker(port=port, secure=_is_secure(config, options))
        return _keeping_address(config, broker).start()
    except StartError as error:
        if not port:
            raise
        why = error.text_with({StartOption.PORT: "--kbroker-port=0 picks a free port"})
        raise pytest.UsageError(f"kbroker_port={port}: {why}") from None


def _is_secure(config: pytest.Config, options: Any) -> bool:
    return bool(options.kbroker_secure or config.getini("kbroker_secure"))


def _keeping_address(config: pytest.Config, broker: Any) -> Any:
    """Make a fixture's broker keep its address after `stop()`, because the application and later tests still use it."""

    def note() -> None:
        if summary := config.pluginmanager.get_plugin(_SUMMARY_PLUGIN):
            summary.note_empty_restart()

    broker.keep_address(note)
    return broker


def _ignore_profiles(config: pytest.Config) -> None:
    """Disable the user's profiles for this run, so that a test's `kbroker topic delete` cannot reach production."""
    if os.environ.get(_PROFILE_VARIABLE) != "":
        environment = pytest.MonkeyPatch()
        environment.setenv(_PROFILE_VARIABLE, "")
        config.add_cleanup(environment.undo)


def _port(config: pytest.Config, options: Any) -> int:
    text = str(options.kbroker_port or config.getini("kbroker_port") or 0)
    if not text.isdecimal() or int(text) > PORT_MAX:
        raise pytest.UsageError(f"kbroker_port={text}: expected a number from 0 to {PORT_MAX}")
    if int(text) and (hasattr(config, "workerinput") or getattr(options, "numprocesses", None)):
        raise pytest.UsageError(
            f"kbroker_port={text}: each xdist worker has its own broker, and they cannot share a port. "
            "Run with -n 0, or read the address from a variable listed in kbroker_env"
        )
    return int(text)


def pytest_configure(config: pytest.Config) -> None:
    """Register the `kafka_chaos` marker, and the plug-ins for the fault check and the summary."""
    config.pluginmanager.register(_FaultCheck(), "kbroker-faults")
    config.pluginmanager.register(_AwaitCheck(), "kbroker-awaits")
    config.pluginmanager.register(_Summary(config), _SUMMARY_PLUGIN)
    _isolation_plugin(config, config.option)
    # If a conftest.py loads this plug-in, `pytest_load_initial_conftests` was not called, so start the broker here.
    _start_early(config, config.option)
    config.addinivalue_line(
        "markers",
        f"{CHAOS_MARKER}(seed, rate=0.2): kafka_faults injects faults that a correct application survives",
    )


def pytest_runtest_logstart() -> None:
    """Note when the test begins, for the timeout messages of its waits."""
    if waits := sys.modules.get("kbroker.testing.waits"):
        waits.note_test_start()


@pytest.hookimpl(trylast=True)  # runs after the fixtures, so that chaos does not hit their requests
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Start injecting random faults if the test has the `kafka_chaos` marker."""
    marker = item.get_closest_marker(CHAOS_MARKER)
    if marker is None:
        return
    brokers = _faulty_brokers(item)
    if not brokers:
        pytest.fail(f"{CHAOS_MARKER} needs a test that uses the fixture kafka_faults", pytrace=False)
    for broker in brokers:
        try:
            broker.chaos(*marker.args, **marker.kwargs)
        except (TypeError, ValueError) as error:
            usage = f"write @pytest.mark.{CHAOS_MARKER}(seed=7), or (seed=7, rate=0.1)"
            raise pytest.fail.Exception(f"{error}; {usage}", pytrace=False) from None


class _Summary:
    """A plug-in that lists the resources left on an external cluster, and the tests that may have passed by mistake.

    The lines go into pytest's summary instead of being warnings, because many projects turn warnings into errors.
    """

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._lines: list[tuple[str, str]] = []  # (heading, line) pairs
        self._test = ""

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        """Remember which test is running."""
        self._test = nodeid.partition("[")[0]

    def note_empty_restart(self) -> None:
        """Add a summary line because the running test has called `stop()` and then `start()` on a fixture's broker."""
        hint = "`stop()` removes the broker's data. To test an outage, call `kill()` and then `start()`."
        self._lines += [(_EMPTY_RESTART, hint), (_EMPTY_RESTART, self._test)]

    @pytest.hookimpl(trylast=True)  # runs after the test, and only if the test passed
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Add a summary line if the test uses `kafka_cluster`, but the environment still points to `kafka_broker`."""
        addresses = getattr(self._config, _ADDRESSES_ATTRIBUTE, {})
        if hasattr(item, _BROKERS_ATTRIBUTE) and addresses and addresses.items() <= os.environ.items():
            hint = "pass kafka_cluster.bootstrap_servers to the application with monkeypatch.setenv"
            self._lines.append((_OTHER_ADDRESS, f"{', '.join(addresses)}: {hint}"))
            self._lines.append((_OTHER_ADDRESS, item.nodeid.partition("[")[0]))

    def pytest_sessionfinish(self) -> None:
        """Add the lines about the external cluster. On an xdist worker, send all summary lines to the controller."""
        if external := getattr(self._config, _EXTERNAL_ATTRIBUTE, None):
            self._lines += [(_LEFT_BEHIND, line) for line in external.left_behind()]
            self._lines += [
                (
                    _KEPT,
                    f"topic {name}: tests may have read records written before this test run. If nobody "
                    "else uses the topic, delete it before the next run",
                )
                for name in external.kept_by_reset()
            ]
        getattr(self._config, "workeroutput", {})[_SUMMARY_KEY] = self._lines

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Collect the summary lines of an xdist worker that has finished."""
        self._lines += getattr(node, "workeroutput", {}).get(_SUMMARY_KEY, ())

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Print the lines below their headings."""
        for heading in dict(self._lines):
            terminalreporter.section(heading, yellow=heading != _LEFT_BEHIND)
            for line in dict.fromkeys(line for under, line in self._lines if under == heading):
                terminalreporter.line(line)


class _AwaitCheck:
    """A plug-in that fails a test if it did not await an async wait, which therefore checked nothing."""

    def pytest_runtest_logstart(self) -> None:
        """Discard the waits that an earlier test's fixtures have left."""
        _forgotten_awaits()

    @pytest.hookimpl(trylast=True)  # runs after the test, and only if the test passed
    def pytest_runtest_call(self) -> None:
        """Fail the test if it has forgotten an `await`."""
        if forgotten := _forgotten_awaits():
            pytest.fail(forgotten, pytrace=False)


def _forgotten_awaits() -> str:
    """Return a message if an async wait was called but not awaited since the last call of this function."""
    waiting = sys.modules.get("kbroker.testing.waiting")
    names = [] if waiting is None else waiting.take_forgotten()
    return f"`{names[0]}` was called without `await`, so it did not wait." if names else ""


class _FaultCheck:
    """A plug-in that fails a test if one of its faults hit no request.

    The `pytest_runtest_call` wrapper below cannot do this, because a wrapper cannot fail a test before pluggy 1.1.
    """

    @pytest.hookimpl(trylast=True)  # runs after the test, and only if the test passed
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Fail the test if one of its injected faults hit no request."""
        brokers = _faulty_brokers(item)
        seeds = [seed for broker in brokers for seed in broker.seeds_played()]
        if misses := [miss for broker in brokers for miss in _misses(broker)]:
            failure = pytest.fail.Exception("\n".join(misses), pytrace=False)
            _add_notes(failure, seeds)
            raise failure


@pytest.hookimpl(hookwrapper=True, trylast=True)  # runs while pytest still captures the test's log
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the brokers' logs to the test's report. If the test failed, add its faults, requests and missing awaits."""
    outcome = yield
    if outcome.excinfo is not None and (forgotten := _forgotten_awaits()):
        outcome.excinfo[1].add_note(forgotten)
    for broker in _faulty_brokers(item) if outcome.excinfo is not None else ():
        notes = [*broker.seeds_played(), *_misses(broker)]
        if not isinstance(outcome.excinfo[1], pytest.skip.Exception):
            _add_notes(outcome.excinfo[1], notes)
            item.add_report_section("call", "timeline of kafka_faults", broker.timeline())
    process = sys.modules.get("kbroker.testing.process")
    if process is not None:
        process.hand_over_lines()
    for broker in getattr(item, _BROKERS_ATTRIBUTE, ()):
        item.add_report_section("call", f"log of broker {broker.id}", broker.log()[-REPORTED_LOG_CHARS:])


def _faulty_brokers(item: pytest.Item) -> list[Any]:
    """Return every `FaultyBroker` that the test uses, from `kafka_faults` or from another fixture."""
    module = sys.modules.get("kbroker.testing.faulty_broker")
    if module is None:
        return []
    values = [
        *getattr(item, _OWN_ATTRIBUTE, _OwnBrokers()).brokers,
        *(getattr(item, "funcargs", None) or {}).values(),
    ]
    return list(dict.fromkeys(value for value in values if issubclass(type(value), module.FaultyBroker)))


def _misses(broker: Any) -> list[str]:
    """Cancel the broker's faults, and return the error message for those that hit no request, if any."""
    try:
        broker.check_faults()
    except (AssertionError, RuntimeError) as missed:  # RuntimeError if the broker process has exited
        return [str(missed)]
    return []


def _add_notes(failure: BaseException, notes: list[str]) -> None:
    for note in notes:
        failure.add_note(f"kafka_faults: {note}")


@pytest.fixture(scope="session")
def kafka_broker(pytestconfig: pytest.Config) -> Iterator[Any]:
    """A running `kbroker.testing.Broker` that all tests share. Clients connect to its `bootstrap_servers`.

    Each xdist worker has its own broker, and both sync and async tests can use it. Use `kafka_topic` to keep the
    records of different tests apart. If KBROKER_TEST_BOOTSTRAP is set, the fixture is an `ExternalBroker` for that
    address.

    Example::

        def test_order_is_stored(kafka_broker, kafka_topic):
            kafka_broker.produce(kafka_topic, "paid")
            assert [record.value for record in kafka_broker.records(kafka_topic)] == [b"paid"]
    """
    if hasattr(pytestconfig, _EARLY_ATTRIBUTE):
        yield getattr(pytestconfig, _EARLY_ATTRIBUTE)
        return
    with _failing_plainly():
        broker = _start_broker(pytestconfig, pytestconfig.option)
    try:
        yield broker
    finally:
        broker.stop()


@pytest.fixture(scope="session")
def kbroker(kafka_broker: Any) -> Any:
    """An alias of the `kafka_broker` fixture."""
    return kafka_broker


@pytest.fixture(scope="session")
def kafka_schema_registry(kafka_broker: Any, pytestconfig: pytest.Config) -> Iterator[Any]:
    """A running `kbroker.testing.SchemaRegistry` that all tests share. Clients connect to its `url`.

    The registry stores its schemas on `kafka_broker`, and `reset()` deletes them. The fixture needs kbroker's
    `registry` extra. While the registry runs, `produce` and `records` can encode and decode records with its schemas.

    Example::

        def test_registry_url(kafka_schema_registry):
            assert kafka_schema_registry.url.startswith("http://127.0.0.1:")
    """
    if hasattr(pytestconfig, _EARLY_REGISTRY_ATTRIBUTE):
        yield getattr(pytestconfig, _EARLY_REGISTRY_ATTRIBUTE)
        return
    with _failing_plainly(), _running_registry(pytestconfig, pytestconfig.option, kafka_broker) as registry:
        yield registry


@pytest.fixture
def kafka_topic(kafka_broker: Any, request: pytest.FixtureRequest) -> Iterator[str]:
    """The name of a new topic for this test. The name is derived from the test's name.

    The topic already exists on `kafka_broker` and `kafka_faults`, with one partition. On `kafka_cluster` and on brokers
    from `kafka_broker_factory`, the first write creates it. The topic is deleted after the test.

    Example::

        def test_topic_starts_empty(kafka_broker, kafka_topic):
            assert kafka_broker.records(kafka_topic) == []
    """
    name = kafka_broker.create_topic(_topic_name(request.node.nodeid))
    _OwnBrokers.of(request).add_topic(name)
    yield name
    if name in kafka_broker.topics():  # the test may have deleted the topic or called `reset`
        kafka_broker.delete_topic(name)


@pytest.fixture
def kafka_broker_factory(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """A function that starts a dedicated `kbroker.testing.Broker` for this test, with custom broker options.

    The function takes the arguments of `Broker`, and raises the errors of `Broker` and `Broker.start`. Each call
    returns a new running broker, which is stopped after the test. The test is skipped if KBROKER_TEST_BOOTSTRAP is set.

    Example::

        def test_three_partitions(kafka_broker_factory):
            broker = kafka_broker_factory(num_partitions=3)
            assert broker.produce("orders", "paid", partition=2)[0].partition == 2
    """
    if os.environ.get(BOOTSTRAP_VARIABLE):
        pytest.skip(
            f"{BOOTSTRAP_VARIABLE} is set: an external cluster does not support custom broker configurations"
        )
    from kbroker.testing import Broker

    _ignore_profiles(request.config)
    with ExitStack() as brokers:  # stops every broker, newest first, even if one fails to stop

        def start(config: dict[str, Any] | None = None, **options: Any) -> Any:
            options.setdefault("secure", _is_secure(request.config, request.config.option))
            broker = brokers.enter_context(_keeping_address(request.config, Broker(config, **options)))
            _set_up(request, broker)
            return broker

        yield start


@pytest.fixture
def kafka_faults(request: pytest.FixtureRequest) -> Iterator[Any]:
    """A dedicated `kbroker.testing.FaultyBroker` for this test, which injects faults and records requests.

    The test fails if a planned fault hits no request, unless the fault is `optional`. The report of a failed test shows
    the recorded requests. The test is skipped if KBROKER_TEST_BOOTSTRAP is set.

    Example::

        from kafka import KafkaProducer

        def test_producer_retries(kafka_faults, kafka_topic):
            kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", times=2)
            producer = KafkaProducer(bootstrap_servers=kafka_faults.bootstrap_servers, retries=3)
            producer.send(kafka_topic, b"paid").get(timeout=30)
            producer.close()
            assert len(kafka_faults.records(kafka_topic)) == 1
    """
    if os.environ.get(BOOTSTRAP_VARIABLE):
        pytest.skip(f"{BOOTSTRAP_VARIABLE} is set: an external cluster does not support fault injection")
    from kbroker.testing import FaultyBroker

    _ignore_profiles(request.config)
    secure = _is_secure(request.config, request.config.option)
    broker = _keeping_address(request.config, FaultyBroker(secure=secure)).start()
    try:
        _set_up(request, broker)
        yield broker
    finally:
        # A `with` block is not used, because it would report an unused fault as a teardown error.
        broker.stop()


@pytest.fixture
def kafka_cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    """A dedicated `kbroker.testing.Cluster` for this test, with three brokers that can be killed or paused.

    Clients connect to its `bootstrap_servers`. The variables in `kbroker_env` still point to `kafka_broker`. The test's
    report includes the end of each broker's log. The test is skipped if KBROKER_TEST_BOOTSTRAP is set.

    Example::

        def test_records_survive_a_leader_change(kafka_cluster, kafka_topic):
            kafka_cluster.produce(kafka_topic, "paid")
            kafka_cluster.move_leader(kafka_topic)
            assert len(kafka_cluster.wait_for_records(kafka_topic)) == 1
    """
    if os.environ.get(BOOTSTRAP_VARIABLE):
        pytest.skip(f"{BOOTSTRAP_VARIABLE} is set: tests cannot kill the brokers of an external cluster")
    from kbroker.testing import Cluster

    _ignore_profiles(request.config)
    with Cluster(3, secure=_is_secure(request.config, request.config.option)) as cluster:
        setattr(request.node, _BROKERS_ATTRIBUTE, cluster.brokers)
        _set_up(request, cluster)
        yield cluster


def _set_up(request: pytest.FixtureRequest, broker: Any) -> None:
    """Apply the `kbroker_apply` files to a test's dedicated broker or cluster, and register it for `kafka_topic`."""
    with _failing_plainly():
        _apply(request.config, request.config.option, broker)
    _OwnBrokers.of(request).add_broker(broker)


class _OwnBrokers:
    """The brokers that one test has for itself, and its `kafka_topic`. pytest may set them up in any order."""

    def __init__(self) -> None:
        self.brokers: list[Any] = []
        self._topic: str | None = None

    @classmethod
    def of(cls, request: pytest.FixtureRequest) -> _OwnBrokers:
        """Return the instance for the requesting test, and create it on first use."""
        node = request.node
        if not hasattr(node, _OWN_ATTRIBUTE):
            setattr(node, _OWN_ATTRIBUTE, cls())
            # Discard the instance after the test, because some plug-ins run the same test item again.
            node.addfinalizer(lambda: delattr(node, _OWN_ATTRIBUTE))
        own: _OwnBrokers = getattr(node, _OWN_ATTRIBUTE)
        return own

    def add_broker(self, broker: Any) -> None:
        """Register a broker or cluster. If `kafka_topic` is already set up, give the broker that topic."""
        self.brokers.append(broker)
        if self._topic is not None:
            _give_topic(broker, self._topic)

    def add_topic(self, name: str) -> None:
        """Give the test's topic to the registered brokers, and remember it for brokers that are added later."""
        self._topic = name
        for broker in self.brokers:
            with suppress(RuntimeError):  # another fixture has stopped this broker
                _give_topic(broker, name)


def _give_topic(broker: Any, name: str) -> None:
    """Prepare the `kafka_topic` topic on a broker or cluster that belongs to one test.

    On `kafka_faults`, the topic is created now. On other brokers it is not, because tests written for earlier releases
    create it there themselves. The helper methods of those brokers treat the topic as empty until it exists.
    """
    if hasattr(broker, "check_faults"):
        broker.provided_topics.provide(broker, name)
    else:
        broker.provided_topics.expected.add(name)


_numbers: dict[str, int] = {}


def _topic_name(test: str) -> str:
    """Return a valid topic name that is based on the test's id and is unique in this run.

    The name contains no '.', because '.' and '_' collide in metric names.
    """
    stem = re.sub(r"[^a-zA-Z0-9_-]+", "-", test.rpartition("::")[2]).strip("-") or "test"
    stem = f"{stem[:180]}-{os.environ.get('PYTEST_XDIST_WORKER', 'main')}-{os.getpid()}"
    number = _numbers[stem] = _numbers.get(stem, 0) + 1
    return f"{stem}-{number}"
