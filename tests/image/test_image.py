"""The image by itself: its contents, its process and its refusals."""

import ast
import json
import re
import shlex

import pytest

from tests.image.docker import eventually
from tests.structure import SOURCE, nodes_of
from tools.image import FULL_IMAGE, IMAGE, ROOT

DATA = "/var/lib/kafka/data"
LOCKED_DOWN = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges")


def shell(docker, script, *options, image=IMAGE):
    return docker.output("docker", "run", "--rm", "--network=none", *options, image, "bash", "-ec", script)


def refusal(container):
    """Return the only line, apart from info and warnings, of a container that ends with status 1."""
    assert 1 == container.exit_code()
    (line,) = [line for line in container.logs().splitlines() if line.split()[1] not in ("info", "warning")]
    assert line.startswith("kbroker cannot start: ")
    return line


def test_the_image_is_under_76_mb_and_has_a_numeric_user(docker):
    sizes = docker.output("docker", "history", "--human=false", "--format={{.Size}}", IMAGE)

    assert 10e6 < sum(map(int, sizes.split())) < 76e6
    assert "1000:1000\n" == docker.output("docker", "inspect", "--format={{.Config.User}}", IMAGE)


def test_the_version_says_whether_the_broker_is_compiled(docker):
    version, *extension = shell(docker, "kbroker --version; find /usr/local -name 'turn.*.so'").splitlines()

    assert version.endswith("(compiled)" if extension else "(not compiled)")


def test_the_bytecode_keeps_the_help_the_assertions_and_the_line_numbers(docker):
    source = (ROOT / "kbroker/cluster/raft/followers.py").read_text().splitlines()
    line = source.index("        assert term is not None") + 1
    code = (
        "from types import SimpleNamespace as Fake; from kbroker.cluster.raft.followers import Followers; "
        "Followers._append(Fake(_journal=Fake(term_at=lambda index: None)), 0, [], 0)"
    )

    failure = shell(docker, f"! python3 -c '{code}' 2>&1")

    assert f'followers.py", line {line}, in _append\nAssertionError' in failure
    assert "topic" in shell(docker, "kbroker topic create --help").split("\n\n")[1]


def test_the_image_prints_the_alerts_and_the_dashboard_of_the_chart(docker):
    files = [(ROOT / "helm/kbroker/files" / name).read_text() for name in ("alerts.yaml", "dashboard.json")]

    assert "".join(files) == shell(docker, "kbroker monitoring alerts; kbroker monitoring dashboard")


def test_every_module_that_the_source_imports_is_in_the_image(docker):
    """Imports inside functions count: a part of Python that was left out would fail long after the start."""
    nodes = [node for path in SOURCE.rglob("*.py") for node in nodes_of(path)]
    found = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    found |= {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    never = re.compile("pytest|_typeshed|kbroker|mypy_extensions|typing_extensions")
    of_extras = re.compile(
        "opentelemetry|google|grpc_tools|.*httptools|jsonschema|obstore|referencing|regress"
    )
    names = sorted(name for name in found if not never.search(name))
    basic = [name for name in names if not of_extras.match(name)]

    assert {"ssl", "rich.progress", "cramjam"} <= set(basic)
    assert "" == shell(docker, f"python3 -c 'import {', '.join(basic)}'")
    assert "" == shell(docker, f"python3 -c 'import {', '.join(names)}'", image=FULL_IMAGE)


def test_the_image_full_is_one_more_layer_with_the_extras_in_its_bill_of_materials(docker):
    layers = docker.output("docker", "inspect", "--format={{json .RootFS.Layers}}", IMAGE, FULL_IMAGE)
    bills = [shell(docker, "cat /usr/share/kbroker/bom.json", image=each) for each in (IMAGE, FULL_IMAGE)]
    default, full = map(json.loads, layers.splitlines())
    below, above = ({each["name"] for each in json.loads(bill)["components"]} for bill in bills)

    assert default == full[:-1]
    assert below < above
    assert {"grpcio-tools", "jsonschema", "obstore", "opentelemetry-sdk"} <= above - below


def test_the_bill_of_materials_has_the_versions_that_run(docker):
    bill = json.loads(shell(docker, "cat /usr/share/kbroker/bom.json"))
    versions = {each["name"]: each["version"].partition("-")[0] for each in bill["components"]}
    code = "import sys, ssl, msgspec; print(sys.version.split()[0], ssl.OPENSSL_VERSION.split()[1], msgspec.__version__)"
    debian = {each["name"] for each in bill["components"] if each["purl"].startswith("pkg:deb/")}

    running = shell(docker, f"python3 -c '{code}'").split()
    assert running == [versions[name] for name in ("python3.13-minimal", "libssl3t64", "msgspec")]
    assert {"libc6", "bash", "busybox"} <= debian == set(shell(docker, "ls /var/lib/dpkg/status.d").split())


def test_init_secure_works_inside_the_image(docker):
    assert "CN=broker-0" in shell(docker, "kbroker init --secure; kbroker certs show --dir kafka/certs")


def test_the_readmes_command_serves_the_host_with_a_heap_of_26_mb(docker):
    (options,) = re.findall(r"docker run (.*?) kbroker\s", (ROOT / "README.md").read_text())
    broker = docker.broker(*shlex.split(options.replace("kbroker-data", docker.volume())))

    docker.kcat("-P", "-t", "greetings", input="hello\n")

    # Mapped program files add about 16 MB, by an amount that depends on the kernel's page cache: measure.py counts them.
    assert int(broker.shell("awk '/^RssAnon:/ { print $2 }' /proc/1/status")) * 1024 <= 26e6
    assert "hello\n" == docker.kcat("-C", "-e", "-q", "-t", "greetings")


@pytest.mark.parametrize("user", ["1000:1000", "54321:0"])
def test_a_locked_down_container_serves_and_stops_cleanly(docker, user):
    broker = docker.broker(*LOCKED_DOWN, f"--user={user}")

    assert "grüße\n" == broker.shell(
        "echo grüße | kbroker produce orders; kbroker consume orders --stop-at-end"
    )
    assert "orders" in broker.shell("kbroker topic list", "--tty")
    assert 'topic="orders"' in broker.shell("wget -q -O - http://127.0.0.1:9404/metrics")
    assert 0 == broker.stop()


def test_a_locked_down_container_is_ready_with_the_topics_of_its_file(docker):
    example = f"--volume={ROOT}/examples/billing:/project:ro"
    broker = docker.broker(*LOCKED_DOWN, example, "-eKBROKER_APPLY=/project/kafka.yaml")

    assert ["shop.invoices", "shop.orders"] == re.findall(r"shop\.\w+", broker.shell("kbroker topic list"))


def test_compaction_runs_in_its_own_process_without_source_files(docker):
    broker = docker.broker(*LOCKED_DOWN, "-eKAFKA_LOG_CLEANER_BACKOFF_MS=100", "-p127.0.0.1:9092:9092")
    configs = "--config cleanup.policy=compact --config segment.ms=1 --config min.cleanable.dirty.ratio=0"
    broker.shell(f"kafka-topics --bootstrap-server localhost:9092 --create --topic prices {configs}")

    for record in ("tea:1", "tea:2", "milk:3"):
        docker.kcat("-P", "-K:", "-z", "zstd", "-t", "prices", input=record)

    eventually(lambda: "2\n3\n" == docker.kcat("-C", "-e", "-q", "-t", "prices"), explain=broker.logs)


def test_a_killed_container_keeps_what_it_acknowledged(docker):
    broker = docker.broker()
    broker.shell("echo kept | kbroker produce orders")

    docker.output("docker", "kill", broker.name)
    assert 137 == broker.exit_code()
    docker.output("docker", "start", broker.name)

    broker.wait_until_ready(starts=2)
    assert "kept\n" == broker.shell("kbroker consume orders --stop-at-end")


def test_data_outlasts_a_container_whose_tmp_is_a_tmpfs(docker):
    options = (
        *LOCKED_DOWN,
        "--tmpfs=/tmp",
        f"-v{docker.volume()}:{DATA}",
        "-eKAFKA_LOG_DIRS=/tmp/kafka-logs",
    )
    first = docker.broker(*options)
    first.shell("echo kept | kbroker produce orders")
    first.stop()

    assert "kept\n" == docker.broker(*options).shell("kbroker consume orders --stop-at-end")


def test_a_volume_at_another_path_is_refused_and_works_at_the_path_in_the_error(docker):
    volume = docker.volume()

    assert f"Mount your volume at {DATA}" in refusal(docker.start(f"-v{volume}:/bitnami/kafka"))
    assert f"Mount your volume at {DATA}" in refusal(docker.start(f"-v{volume}:/var/lib/kafka"))

    broker = docker.broker(f"-v{volume}:{DATA}")
    assert "one\n" == broker.shell(
        "echo one | kbroker produce orders && kbroker consume orders --stop-at-end"
    )


def test_the_health_check_passes_until_the_broker_drains(docker):
    broker = docker.broker("--health-interval=300ms", "-eKAFKA_KBROKER_ADMIN_PORT=8080")
    broker.wait_for_health("healthy")

    broker.shell("wget -q -O - --post-data= http://127.0.0.1:8080/drain")

    broker.wait_for_health("unhealthy")


def test_two_brokers_in_one_network_namespace_do_not_compete_for_the_admin_port(docker):
    first = docker.broker()

    second = docker.broker(
        f"--network=container:{first.name}",
        "--health-interval=300ms",
        "-eKAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9094",
    )

    second.wait_for_health("healthy")


def test_a_variable_that_names_no_option_is_logged_without_its_value(docker):
    logs = docker.broker("-eKAFKA_NUM_PARTITION=private").logs()

    assert "names=KAFKA_NUM_PARTITION" in logs
    assert "private" not in logs


@pytest.mark.parametrize(
    "variable, words",
    [
        ("KAFKA_NUM_PARTITIONS=many", "num.partitions=many cannot be used"),
        ("KAFKA_ADVERTISED_HOST_NAME=kafka", "Set the value in advertised.listeners"),
        ("KAFKA_SSL_KEY_PASSWORD_FILE=/run/secrets/key", "/run/secrets/key cannot be read"),
        ("KAFKA_LOG_DIRS=/usr/data", "use another data directory (KAFKA_LOG_DIRS)"),
    ],
)
def test_a_wrong_variable_ends_the_container_with_one_line(docker, variable, words):
    assert words in refusal(docker.start("-e", variable))


def test_a_java_keystore_that_is_cut_off_ends_the_container_with_one_line(docker, mounted):
    (mounted / "kafka.jks").write_bytes(bytes.fromhex("feedfeed 00000002 00000000"))

    container = docker.start(
        f"-v{mounted}:/etc/kafka/secrets",
        "-eKAFKA_ADVERTISED_LISTENERS=SSL://localhost:9093",
        "-eKAFKA_SSL_KEYSTORE_FILENAME=kafka.jks",
    )

    assert "kafka.jks is truncated" in refusal(container)


def test_a_volume_that_the_user_cannot_write_is_refused(docker):
    assert "chown -R 4321" in refusal(docker.start("--user=4321:4321"))


def test_data_of_another_node_or_cluster_is_refused_and_left_untouched(docker):
    volume = f"-v{docker.volume()}:{DATA}"
    broker = docker.broker(volume, "-eCLUSTER_ID=shop")
    broker.shell("echo kept | kbroker produce orders")
    broker.stop()
    checksums = f"find {DATA} -type f | sort | xargs sha256sum"
    before = shell(docker, checksums, volume)

    assert "belongs to node 1, but this is node 2" in refusal(docker.start(volume, "-eKAFKA_NODE_ID=2"))
    assert "belongs to cluster shop, not bank" in refusal(docker.start(volume, "-eCLUSTER_ID=bank"))
    assert before == shell(docker, checksums, volume)
    assert "kept\n" == docker.broker(volume).shell("kbroker consume orders --stop-at-end")


@pytest.mark.parametrize(
    "command, words",
    [
        ("kafka-topics.sh --bootstrap-server localhost:9092 --list --colour", "colour"),
        ("/opt/kafka/bin/kafka-dump-log --files 0.log", "kbroker dump-log"),
        ("/opt/kafka/bin/connect-distributed.sh worker.properties", "run it from Apache Kafka's image"),
    ],
)
def test_an_unknown_flag_or_a_missing_tool_ends_the_container_with_one_line(docker, command, words):
    container = docker.start(command=command.split())

    assert 0 != container.exit_code()
    (line,) = container.logs().splitlines()
    assert words in line


def test_the_console_shows_a_record(docker):
    script = """
        export KBROKER_CONSOLE_TOKEN=0123456789abcdef
        kbroker start --data-dir /tmp/data >/dev/null &
        kbroker console >/dev/null &
        for _ in $(seq 300); do nc -z 127.0.0.1 9092 && nc -z 127.0.0.1 9088 && break; sleep 0.2; done
        for _ in $(seq 30); do echo '{"total": 7}' | kbroker produce orders && break; sleep 1; done
        python3 -c "$READ" /static/console.css? '/topics/orders?by=jmespath&q=value.total&'
    """
    read = (
        "import sys, urllib.request as r; browser = r.build_opener(r.ProxyHandler({}), r.HTTPCookieProcessor()); "
        "[print(browser.open(f'http://127.0.0.1:9088{path}token=0123456789abcdef').read()) for path in sys.argv[1:]]"
    )

    pages = shell(docker, script, f"--env=READ={read}")

    assert "--accent" in pages
    assert '<span class="literal">7</span>' in pages
