"""The options of a broker in a container. tests/image runs the image itself."""

import re
import socket
from dataclasses import dataclass, field

import pytest

from kbroker.cli.container.mounts import Mount, parse_mounts
from kbroker.cli.container.options import DATA, options_of, server_arguments, variables_of
from kbroker.cli.container.start import RealFiles, free_port, health_url, load
from kbroker.config import Settings
from kbroker.config.text import FILE_BYTES_MAX
from kbroker.errors import StartError


@dataclass
class FakeFiles:
    texts: dict = field(default_factory=dict)
    mounts: dict = field(default_factory=dict)

    def read_secret(self, path):
        return self.texts[path]

    def exists(self, path):
        return path in self.texts

    def mount_at(self, path):
        return self.mounts.get(path)


def settings_of(files=None, given=None, **environment):
    given = given or {}
    options = options_of(environment, given, files or FakeFiles())
    return Settings(given | options.overrides, host_name=lambda: "container")


def addresses(endpoints):
    return [(endpoint.host, endpoint.port) for endpoint in endpoints]


def test_the_defaults_are_those_of_apache_kafkas_image_with_data_in_the_volume():
    settings = settings_of()

    assert (1, None, DATA) == (settings.node_id, settings.kbroker_cluster_id, settings.log_dir)
    assert [("", 9092)] == addresses(settings.listeners)
    assert [("localhost", 9092)] == addresses(settings.advertised_listeners)


def test_variables_override_the_file_and_the_file_overrides_defaults():
    given = {"broker.id": "5", "num.partitions": "2", "log.dir": "/data"}

    settings = settings_of(given=given, KAFKA_NUM_PARTITIONS="4")

    assert (5, 4, "/data") == (settings.node_id, settings.num_partitions, settings.log_dir)


def test_listeners_follow_the_advertised_ones_on_every_address():
    settings = settings_of(KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://kafka:29092, SSL://[::1]:9093")

    assert [("", 29092), ("", 9093)] == addresses(settings.listeners)


def test_advertised_listeners_supersede_the_advertised_host_and_port_of_older_files():
    settings = settings_of(
        KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://kafka:29092",
        KAFKA_ADVERTISED_HOST_NAME="old",
        KAFKA_ADVERTISED_PORT="9092",
    )

    assert [("kafka", 29092)] == addresses(settings.advertised_listeners)


def test_an_advertised_listener_without_a_host_has_the_containers_name():
    settings = settings_of(KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://:9092")

    assert [("container", 9092)] == addresses(settings.advertised_listeners)


@pytest.mark.parametrize(
    "named, files, expected",
    [
        ("", FakeFiles(mounts={"/tmp/kafka-logs": Mount.VOLUME}), "/tmp/kafka-logs"),
        ("", FakeFiles(mounts={"/tmp": Mount.VOLUME}), DATA),
        ("/tmp/kraft-combined-logs/", FakeFiles(), DATA),
        ("/tmp/kafka-logs", FakeFiles(mounts={"/tmp/kafka-logs": Mount.VOLUME}), "/tmp/kafka-logs"),
        ("/tmp/kafka-logs", FakeFiles(mounts={"/tmp": Mount.VOLUME}), "/tmp/kafka-logs"),
        ("/tmp/kafka-logs", FakeFiles({"/tmp/kafka-logs/meta.properties": ""}), "/tmp/kafka-logs"),
        ("/tmp/kafka-logs", FakeFiles(mounts={"/tmp": Mount.MEMORY}), DATA),
        ("/tmp/kafka-logs", FakeFiles(mounts={"/tmp": Mount.ANONYMOUS}), DATA),
        ("/tmp/kafka-logs", FakeFiles(mounts={"/tmp/kafka-logs": Mount.MEMORY}), "/tmp/kafka-logs"),
        ("", FakeFiles({"/tmp/kafka-logs/meta.properties": ""}), "/tmp/kafka-logs"),
        ("", FakeFiles({"/tmp/kafka-logs/meta.properties": "", f"{DATA}/meta.properties": ""}), DATA),
        ("/srv/kafka", FakeFiles(), "/srv/kafka"),
    ],
)
def test_data_is_kept_where_a_volume_is_mounted(named, files, expected):
    assert expected == settings_of(files, KAFKA_LOG_DIRS=named).log_dir


def test_mounts_are_told_apart_by_how_long_their_files_last():
    mountinfo = (
        "70 60 8:1 /srv/covered /tmp rw - ext4 /dev/sda1 rw\n"
        "71 70 0:52 / /tmp rw,nosuid - tmpfs tmpfs rw\n"
        "72 60 8:1 /var/lib/docker/volumes/shop/_data /named rw master:1 - ext4 /dev/sda1 rw\n"
        f"73 60 8:1 /var/lib/docker/volumes/{'0f' * 32}/_data {DATA} rw - ext4 /dev/sda1 rw\n"
    )

    assert {"/tmp": Mount.MEMORY, "/named": Mount.VOLUME, DATA: Mount.ANONYMOUS} == parse_mounts(mountinfo)


OTHER_VOLUMES = [
    "/bitnami",
    "/bitnami/kafka",
    "/bitnami/kafka/data",
    "/kafka/data",
    "/var/lib/redpanda",
    "/var/lib/redpanda/data",
]


@pytest.mark.parametrize("path", ["/var/lib/kafka", "/tmp", *OTHER_VOLUMES])
def test_a_volume_counts_as_unused_only_if_the_data_goes_to_an_anonymous_one(path):
    def unused(data):
        files = FakeFiles({f"{DATA}/meta.properties": ""}, {path: Mount.VOLUME, DATA: data})
        return options_of({}, {}, files).unused_volume

    assert (path, None) == (unused(Mount.ANONYMOUS), unused(Mount.VOLUME))


def test_a_volume_that_is_covered_by_an_empty_anonymous_volume_stops_the_start():
    files = FakeFiles(mounts={"/var/lib/kafka": Mount.VOLUME, DATA: Mount.ANONYMOUS})

    with pytest.raises(StartError, match=f"Mount your volume at {DATA} instead"):
        settings_of(files)

    assert "/var/lib/kafka/logs" == settings_of(files, KAFKA_LOG_DIRS="/var/lib/kafka/logs").log_dir


def test_a_log_directory_inside_the_anonymous_volume_stops_the_start_unless_it_has_its_own_volume():
    mounts = {"/var/lib/kafka": Mount.VOLUME, DATA: Mount.ANONYMOUS}
    inside = f"{DATA}/kraft/logs"

    with pytest.raises(StartError, match=f"Mount your volume at {DATA} instead"):
        settings_of(FakeFiles(mounts=mounts), KAFKA_LOG_DIRS=inside)

    with_own = FakeFiles(mounts={**mounts, f"{DATA}/kraft": Mount.VOLUME})
    assert inside == settings_of(with_own, KAFKA_LOG_DIRS=inside).log_dir


@pytest.mark.parametrize("path", OTHER_VOLUMES)
def test_another_images_volume_stops_the_first_start_only_if_the_data_goes_to_the_anonymous_volume(path):
    files = FakeFiles(
        {"meta.properties": ""}, {"/tmp": Mount.VOLUME, path: Mount.VOLUME, DATA: Mount.ANONYMOUS}
    )

    with pytest.raises(StartError, match=f"mounted at {path}, .*Mount your volume at {DATA} instead$"):
        settings_of(files)

    assert f"{path}/logs" == settings_of(files, KAFKA_LOG_DIRS=f"{path}/logs").log_dir
    assert DATA == settings_of(FakeFiles(mounts={path: Mount.VOLUME, DATA: Mount.VOLUME})).log_dir
    assert DATA == settings_of(FakeFiles(mounts={path: Mount.ANONYMOUS, DATA: Mount.ANONYMOUS})).log_dir


@pytest.mark.parametrize(
    "path, variables, log_dir",
    [
        ("/bitnami", {}, "/bitnami/kafka/data"),
        ("/bitnami/kafka", {}, "/bitnami/kafka/data"),
        ("/kafka/data", {}, "/kafka/data/1"),
        ("/kafka/data", {"NODE_ID": "2"}, "/kafka/data/2"),
        ("/kafka/data", {"BROKER_ID": "3"}, "/kafka/data/3"),
    ],
)
def test_another_images_volume_with_kafkas_data_is_refused_with_that_directory(path, variables, log_dir):
    files = FakeFiles({f"{log_dir}/meta.properties": ""}, {path: Mount.VOLUME, DATA: Mount.ANONYMOUS})

    with pytest.raises(StartError, match=rf"set KAFKA_LOG_DIRS={log_dir}\. "):
        settings_of(files, **variables)

    assert log_dir == settings_of(files, **variables, KAFKA_LOG_DIRS=log_dir).log_dir


def test_a_volume_for_scratch_files_does_not_stop_the_start():
    assert DATA == settings_of(FakeFiles(mounts={"/tmp": Mount.VOLUME, DATA: Mount.ANONYMOUS})).log_dir


def test_existing_data_keeps_its_cluster_id_unless_one_is_demanded():
    files = FakeFiles({f"{DATA}/meta.properties": ""})

    assert settings_of(files).kbroker_cluster_id is None
    assert "my-cluster" == settings_of(files, CLUSTER_ID="my-cluster\r").kbroker_cluster_id


def test_an_empty_cluster_id_asks_for_a_random_one():
    assert settings_of(CLUSTER_ID="").kbroker_cluster_id is None


def test_stores_and_passwords_are_files_in_the_folder_of_secrets():
    files = FakeFiles({"/etc/kafka/secrets/key": "sesame\n"})

    tls = settings_of(files, KAFKA_SSL_KEYSTORE_FILENAME="a.pem", KAFKA_SSL_KEY_CREDENTIALS="key").tls("SSL")

    assert ("/etc/kafka/secrets/a.pem", "sesame") == (tls.keystore_location, tls.key_password)


def test_the_variables_of_a_kubernetes_service_called_kafka_do_not_stop_the_start():
    settings = settings_of(KAFKA_PORT="tcp://10.0.0.1:9092", KAFKA_PORT_9092_TCP_PORT="9092")

    assert [("", 9092)] == addresses(settings.listeners)


@pytest.mark.parametrize(
    "environment, words",
    [
        ({"CLUSTER_ID": "a\nnode.id=2"}, "kafka-storage random-uuid"),
        ({"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093,2@b:9093,3@c:9093"}, "lists 3 nodes"),
        ({"KAFKA_ADVERTISED_LISTENERS": "localhost:9092"}, "^advertised.listeners: 'localhost:9092'"),
        ({"KAFKA_ADVERTISED_HOST_NAME": "kafka"}, "Set the value in advertised.listeners"),
        ({"KAFKA_PORT": "9094"}, "Set the value in listeners"),
    ],
)
def test_a_variable_that_cannot_be_followed_is_refused(environment, words):
    with pytest.raises(StartError, match=words):
        settings_of(**environment)


def test_arguments_of_the_run_script_are_variables():
    assert {"KAFKA_OPTS": "-Da=b"} == variables_of(["KAFKA_OPTS=-Da=b"])
    with pytest.raises(StartError, match="Use NAME=VALUE"):
        variables_of(["--port=9093"])


def test_server_start_takes_a_file_and_overrides_in_both_spellings():
    assert ("f", {"a": "1", "b": "x=y"}) == server_arguments(["f", "--override", "a=1", "--override=b=x=y"])


@pytest.mark.parametrize("arguments", [[], ["-daemon", "f"], ["f", "--override"], ["f", "a=1"]])
def test_server_start_refuses_other_arguments_with_its_usage(arguments):
    with pytest.raises(StartError, match="Usage: kafka-server-start FILE"):
        server_arguments(arguments)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n"])
def test_a_secret_is_read_however_an_editor_saved_it(tmp_path, encoding, end):
    (tmp_path / "key").write_bytes(f"sés\\ame{end}".encode(encoding))

    settings = load({"KAFKA_SSL_KEY_PASSWORD_FILE": str(tmp_path / "key")}, None, {})

    assert "sés\\ame" == settings.tls("SSL").key_password


@pytest.mark.parametrize(
    "size, words", [(4, r"is not valid UTF-8 \(a byte in"), (FILE_BYTES_MAX + 1, "larger than 1 MiB")]
)
def test_a_binary_or_huge_secret_is_refused(tmp_path, size, words):
    (tmp_path / "key").write_bytes(b"\xfe" * size)

    with pytest.raises(StartError, match=words):
        RealFiles().read_secret(str(tmp_path / "key"))


@pytest.mark.parametrize("variable", ["KAFKA_SSL_KEY_CREDENTIALS", "KAFKA_SSL_KEYSTORE_KEY_FILE"])
@pytest.mark.parametrize("repeats", [1, 1000])
def test_a_secret_in_the_place_of_its_files_name_is_not_shown(variable, repeats):
    with pytest.raises(StartError, match=f"{variable} does not point to a readable file") as refused:
        load({variable: "sesame" * repeats}, None, {})

    assert "sesame" not in str(refused.value)


def test_a_missing_secret_is_named_with_its_variable_and_path(tmp_path):
    with pytest.raises(StartError, match=r"KAFKA_SSL_KEY_PASSWORD_FILE: /.*/key cannot be read"):
        load({"KAFKA_SSL_KEY_PASSWORD_FILE": str(tmp_path / "key")}, None, {})


def test_a_mistake_in_the_mounted_file_is_named_with_its_line(tmp_path):
    (tmp_path / "server.properties").write_bytes(b"\xef\xbb\xbfnode.id=2\r\nnum.partitions=many\r\n")

    with pytest.raises(StartError, match=r"server\.properties line 2: num\.partitions"):
        load({}, str(tmp_path / "server.properties"), {})


def test_a_taken_admin_port_is_replaced_by_a_free_one():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]

        assert free_port(port) not in (0, port)


@pytest.mark.parametrize("host, asked", [("0.0.0.0", "127.0.0.1"), ("::", "[::1]"), ("kafka", "kafka")])
def test_the_health_check_asks_an_address_that_the_admin_port_listens_on(host, asked):
    settings = settings_of(KAFKA_KBROKER_ADMIN_HOST=host, KAFKA_KBROKER_ADMIN_PORT="8080")

    assert f"http://{asked}:8080/readyz" == health_url(settings)


KRAFT_NODE = {
    "KAFKA_NODE_ID": "2",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093, 2@b:9093, 3@c:9093",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://b:9092",
}


def test_a_kraft_node_reaches_the_others_on_their_controller_listeners():
    settings = settings_of(**KRAFT_NODE)

    assert {1: ("a", 9093), 2: ("b", 9093), 3: ("c", 9093)} == settings.cluster.voters
    assert "CONTROLLER" == settings.inter_broker_listener
    assert [("b", 9092), ("b", 9093)] == addresses(settings.advertised_listeners)


@pytest.mark.parametrize(
    "change",
    [
        {"KAFKA_NODE_ID": "4"},
        {"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT"},
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "", "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093,b:9093"},
    ],
    ids=["separate controllers", "TLS between brokers", "dynamic quorum"],
)
def test_another_kraft_cluster_is_refused_with_the_variable_that_makes_it_start(change):
    with pytest.raises(StartError, match="KAFKA_KBROKER_CLUSTER_VOTERS="):
        settings_of(**KRAFT_NODE | change)

    settings = settings_of(**KRAFT_NODE | change, KAFKA_KBROKER_CLUSTER_VOTERS="1@a:9092,2@b:9092,3@c:9092")
    assert [("", 9092)] == addresses(settings.listeners)


@pytest.mark.parametrize(
    "quorum",
    [
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093"},
        {"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093", "KAFKA_PROCESS_ROLES": "broker"},
    ],
    ids=["one voter", "dynamic quorum"],
)
def test_a_broker_of_another_nodes_cluster_is_refused_unless_it_has_run_alone_before(quorum):
    variables = {"KAFKA_NODE_ID": "2", **quorum}

    with pytest.raises(StartError, match=r"specifies another node .*KAFKA_KBROKER_CLUSTER_VOTERS="):
        settings_of(**variables)

    assert (
        "specifies another node"
        in options_of(variables, {}, FakeFiles({f"{DATA}/meta.properties": ""})).why_alone
    )


BITNAMI_NODE = {name.replace("KAFKA_", "KAFKA_CFG_"): value for name, value in KRAFT_NODE.items()}


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "1@a:9093"},
        {
            "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "",
            "KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093,b:9093",
        },
    ],
    ids=["three voters", "another voter", "dynamic quorum"],
)
def test_a_node_of_a_bitnami_cluster_is_refused_unless_it_has_run_alone_before(change):
    with pytest.raises(StartError, match=r"ignores KAFKA_CFG_\* variables, so rename them"):
        settings_of(**BITNAMI_NODE | change)

    with_data = FakeFiles({f"{DATA}/meta.properties": ""})
    assert "KAFKA_CFG_" in options_of(BITNAMI_NODE | change, {}, with_data).why_alone


@pytest.mark.parametrize(
    "variables, is_cluster",
    [
        (BITNAMI_NODE | {"KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "2@b:9093"}, False),
        ({"KAFKA_CFG_NODE_ID": "0", "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "0@kafka:9093"}, False),
        ({"KAFKA_BROKER_ID": "1", "KAFKA_CFG_ZOOKEEPER_CONNECT": "zookeeper:2181"}, False),
        (BITNAMI_NODE | KRAFT_NODE, True),
    ],
    ids=["its own voter", "node 0", "ZooKeeper", "variables of both images"],
)
def test_bitnamis_variables_do_not_stop_a_single_node_or_a_cluster_that_forms(variables, is_cluster):
    assert is_cluster == (settings_of(**variables).cluster is not None)


@pytest.mark.parametrize(
    "change, warns",
    [
        ({"KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181"}, True),
        ({"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093"}, True),
        ({"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "b:9093"}, False),
        ({"KAFKA_CONTROLLER_QUORUM_VOTERS": "2@b:9093"}, False),
        (
            {
                "KAFKA_ZOOKEEPER_CONNECT": "z:2181",
                "KAFKA_KBROKER_CLUSTER_VOTERS": "1@a:9092,2@b:9092,3@c:9092",
            },
            False,
        ),
    ],
)
def test_a_broker_that_may_be_one_of_several_warns_that_it_runs_alone(change, warns, caplog):
    load(KRAFT_NODE | {"KAFKA_CONTROLLER_QUORUM_VOTERS": ""} | change, None, {})

    assert warns == ("this broker runs alone" in caplog.text)


@pytest.mark.parametrize("spelling", ["SCRAM___SHA___512", "SCRAM-SHA-512"])
def test_sasl_takes_the_variables_of_kafkas_image(spelling):
    variables = {
        "KAFKA_OPTS": "-Xmx1g -Djava.security.auth.login.config=/etc/kafka/jaas.conf -Dother=1",
        f"KAFKA_LISTENER_NAME_SASL__SSL_{spelling}_SASL_JAAS_CONFIG_FILE": "/run/secrets/jaas",
        "KAFKA_KBROKER_SASL_USERS_FILE": "/run/secrets/users",
    }

    options = options_of(variables, {}, FakeFiles({"/run/secrets/jaas": "Module required;\n"})).overrides

    assert "/etc/kafka/jaas.conf" == options["kbroker.sasl.jaas.file"]
    assert "Module required;" == options["listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config"]
    assert "/run/secrets/users" == options["kbroker.sasl.users.file"]


@pytest.mark.parametrize(
    ("variable", "value", "fix"),
    [
        ("KAFKA_CFG_LISTENERS", "SASL_PLAINTEXT://:9092", "Rename it to KAFKA_LISTENERS"),
        ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CLIENT:SSL", "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"),
        ("KAFKA_CFG_AUTHORIZER_CLASS_NAME", "StandardAuthorizer", "Rename it to KAFKA_AUTHORIZER_CLASS_NAME"),
        ("KAFKA_AUTHORISER_CLASS_NAME", "StandardAuthorizer", "Rename it to KAFKA_AUTHORIZER_CLASS_NAME"),
        ("KAFKA_TLS_CLIENT_AUTH", "required", "Rename it to KAFKA_SSL_CLIENT_AUTH"),
        ("KAFKA_LISTENER_NAME_SASL_SSL_PLAIN_SASL_JAAS_CONFIG", "hunter2", "SASL__SSL"),
        (
            "KAFKA_CFG_LISTENER_NAME_APPS_SSL_CLIENT_AUTH",
            "required",
            "Start its name with KAFKA_LISTENER_NAME_",
        ),
    ],
)
def test_a_variable_that_asks_for_protection_and_is_not_read_stops_the_start(variable, value, fix):
    with pytest.raises(StartError, match=f"^{variable} looks like a security setting.*{fix}") as refused:
        settings_of(**{variable: value})

    assert value not in str(refused.value)


def test_bitnamis_variables_that_ask_for_no_protection_do_not_stop_the_start():
    settings = settings_of(
        KAFKA_CFG_LISTENERS="PLAINTEXT://ssl-host:9094",
        KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP="PLAINTEXT:PLAINTEXT,SSL:SSL",
        KAFKA_TLS_CLIENT_AUTH="none",
        KAFKA_REST_SSL_TRUSTSTORE_LOCATION="/of/a/plug-in",
    )

    assert [("", 9092)] == addresses(settings.listeners)


RETENTION = {
    "KAFKA_CFG_LOG_RETENTION_MS": "-1",
    "KAFKA_CFG_LOG_RETENTION_MINUTES": "100000",
    "KAFKA_CFG_LOG_RETENTION_HOURS": "-1",
    "KAFKA_CFG_LOG_RETENTION_BYTES": "1000000",
    "KAFKA_CFG_LOG_CLEANUP_POLICY": "compact",
    "KAFKA_CFG_LOG_CLEANER_DELETE_RETENTION_MS": "1000000000",
    "KAFKA_CFG_LOG_CLEANER_MIN_COMPACTION_LAG_MS": "1000000000",
    "KAFKA_CFG_OFFSETS_RETENTION_MINUTES": "100000",
}


def test_bitnamis_retention_variables_stop_the_first_start_and_apply_once_renamed_as_the_error_says():
    with pytest.raises(StartError) as refused:
        settings_of(**RETENTION)

    names = dict(
        re.findall(r"^this image ignores (\w+),.* Rename it to (\w+)$", str(refused.value), re.MULTILINE)
    )
    renamed = {names[variable]: value for variable, value in RETENTION.items()}
    for variables in renamed, renamed | RETENTION:
        topic = settings_of(**variables).topic_config({})
        assert (-1, 1_000_000, ["compact"]) == (
            topic.retention_ms,
            topic.retention_bytes,
            [*topic.cleanup_policy],
        )


@pytest.mark.parametrize(
    "variables, ours",
    [
        (
            {"KAFKA_CFG_LOG_RETENTION_HOURS": "-1", "KAFKA_LOG_RETENTION_HOURS": "168"},
            "KAFKA_LOG_RETENTION_HOURS",
        ),
        ({"KAFKA_CFG_LOG_DIRS": "/bitnami/kafka/data"}, "KAFKA_LOG_DIRS"),
        ({"KAFKA_CFG_LOG_DIR": "/data"}, "KAFKA_LOG_DIRS"),
        ({"KAFKA_DATA": "/data"}, "KAFKA_LOG_DIRS"),
        ({"KAFKA_CREATE_TOPICS": "orders:1:1,prices:3:1:compact"}, "KBROKER_APPLY"),
        ({"CREATE_TOPICS": "prices:3:1:compact"}, "KBROKER_APPLY"),
    ],
)
def test_another_images_storage_variable_stops_the_first_start_and_is_a_warning_with_data(
    variables, ours, tmp_path, caplog
):
    message = f"this image ignores {next(iter(variables))},.* {ours}"
    variables = variables | {"KAFKA_LOG_DIRS": str(tmp_path)}
    with pytest.raises(StartError, match=message):
        load(variables, None, {})
    (tmp_path / "meta.properties").touch()

    assert str(tmp_path) == load(variables, None, {}).log_dir
    assert re.search(message, caplog.text)


def test_another_images_variables_that_change_nothing_do_not_stop_the_start():
    options = options_of(
        {
            "KAFKA_CFG_LOG_RETENTION_HOURS": "168",
            "KAFKA_CFG_LOG_RETENTION_MS": " ",
            "KAFKA_CFG_LOG_CLEANUP_POLICY": "delete",
            "KAFKA_CFG_LOG_RETENTION_CHECK_INTERVAL_MS": "1000",
            "KAFKA_CFG_LOG_DIRS": f"{DATA}/",
            "KAFKA_CREATE_TOPICS": "compact:1:1,orders:1:1:delete",
        },
        {},
        FakeFiles(),
    )

    assert [] == options.lost_settings


def test_one_error_names_the_volume_and_every_variable():
    files = FakeFiles(mounts={"/bitnami/kafka": Mount.VOLUME, DATA: Mount.ANONYMOUS})

    with pytest.raises(
        StartError, match=r"mounted at /bitnami/kafka.*\n.*RETENTION_MS.*\n.*KAFKA_CFG_LOG_DIRS"
    ):
        settings_of(files, KAFKA_CFG_LOG_RETENTION_MS="-1", KAFKA_CFG_LOG_DIRS="/bitnami/kafka/data")


DEBEZIUM_NODE = {
    "NODE_ID": "2",
    "NODE_ROLE": "combined",
    "KAFKA_LISTENERS": "CONTROLLER://b:9093,PLAINTEXT://b:9092",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://b:9092",
}
THREE_VOTERS = {"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093,2@b:9093,3@c:9093"}
MAPPED = {"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT"}


@pytest.mark.parametrize(
    "change",
    [
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "2@b:9093"},
        {"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "b:9093"},
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "2@b:9093", **MAPPED},
    ],
)
def test_a_single_debezium_node_keeps_the_default_id_and_does_not_open_its_controller_listener(change):
    settings = settings_of(**DEBEZIUM_NODE | change)

    assert (1, None, [("b", 9092)]) == (settings.node_id, settings.cluster, addresses(settings.listeners))


@pytest.mark.parametrize("change, node_id", [({}, 2), ({"KAFKA_NODE_ID": "3"}, 3)])
def test_debezium_nodes_form_a_cluster(change, node_id):
    settings = settings_of(**DEBEZIUM_NODE | THREE_VOTERS | change)

    assert (node_id, [1, 2, 3]) == (settings.node_id, list(settings.cluster.voters))
    assert "CONTROLLER" == settings.inter_broker_listener


def test_a_debezium_broker_of_another_nodes_cluster_is_refused_unless_its_own_id_is_the_voters():
    variables = DEBEZIUM_NODE | {"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093"}

    with pytest.raises(StartError, match="specifies another node"):
        settings_of(**variables)

    assert None is settings_of(**variables, KAFKA_BROKER_ID="1").cluster


@pytest.mark.parametrize(
    "change",
    [
        {},
        THREE_VOTERS | {"KAFKA_KBROKER_CLUSTER_VOTERS": "1@a:9093,2@b:9093,3@c:9093"},
        THREE_VOTERS | {"KAFKA_KBROKER_CLUSTER_SEED": "a:9093"},
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "2@b:9093", "KAFKA_CONTROLLER_LISTENER_NAMES": "OTHER"},
    ],
    ids=["no quorum", "own voters", "own seed", "another controller listener"],
)
def test_a_listener_named_controller_stays_open_if_it_is_not_a_kraft_nodes_controller_listener(change):
    settings = settings_of(**DEBEZIUM_NODE | MAPPED | change)

    assert (1, [("b", 9093), ("b", 9092)]) == (settings.node_id, addresses(settings.listeners))
