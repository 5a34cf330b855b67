"""`kbroker registry` on the broker under test, with stock clients of the registry."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.compat.registry import DRIVERS
from tests.support.acls import PASSWORD, allow, set_acls
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.registry import LIMIT_S, Api, RegistryProcess, record

ORDER = {"item": {"name": "Käse"}, "count": 3}
PROTO_FILES = {
    "item.proto": 'syntax = "proto3"; package shop; message Item { string name = 1; }',
    "order.proto": """
        syntax = "proto3";
        package shop;
        import "item.proto";
        import "google/protobuf/timestamp.proto";
        message Note { map<string, string> tags = 1; }
        message Order { Item item = 1; int32 count = 2; optional google.protobuf.Timestamp paid = 3; }
    """,
}


def run(*arguments, cwd=None):
    done = subprocess.run(
        [sys.executable, *map(str, arguments)], cwd=cwd, capture_output=True, text=True, timeout=LIMIT_S * 2
    )
    assert 0 == done.returncode, done.stderr
    return done.stdout


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_a_second_process_reads_what_the_serializers_wrote_in_all_formats(client, at, topic, tmp_path):
    for name, text in PROTO_FILES.items():
        (tmp_path / name).write_text(text)
    run("-m", "grpc_tools.protoc", "-I.", "--python_out=.", *PROTO_FILES, cwd=tmp_path)
    client.create(at, topic)
    program = ("-P", DRIVERS / "confluent_schemas.py")

    with RegistryProcess(at.servers) as first, RegistryProcess(at.servers) as second:
        run(*program, "write", first.url, at.servers, topic, tmp_path)
        lines = run(*program, "read", second.url, at.servers, topic, tmp_path).splitlines()

        # Java's serializer sends the text of the file where Python's has sent a descriptor.
        stored = second.api.get(f"/subjects/{topic}-protobuf-value/versions/latest")
        as_text = {"schemaType": "PROTOBUF", "references": stored["references"]}
        assert stored["id"] == second.api.register(stored["subject"], PROTO_FILES["order.proto"], **as_text)

    expected = [[kind, by_guid, ORDER] for by_guid in (False, True) for kind in ("avro", "json", "protobuf")]
    assert expected == list(map(json.loads, lines))


@pytest.mark.parametrize("client", ["franz-go"], indirect=True)
def test_franz_gos_client_takes_a_subject_through_its_life(client, at, topic):
    with RegistryProcess(at.servers) as registry:
        seen = client.call("schemas", Endpoint(registry.url), topic=topic)

    created, check = seen["created"], seen.pop("check")
    assert (f"{topic}-value", 1, [{"name": "Item", "subject": f"{topic}/item", "version": 1}]) == (
        created["subject"],
        created["version"],
        created["references"],
    )
    assert (False, 1) == (check["is_compatible"], len(check["messages"]))
    assert {
        "item": None,
        **dict.fromkeys(("created", "found", "latest", "by guid"), created),
        "text": created["schema"],
        "referrers": [created],
        "incompatible": {"error": 409},
        "level set": "NONE",
        "second": [2, "JSON"],
        "level reset": "NONE",
        "mode": "IMPORT",
        "imported": [100, 7],
        "referenced": {"error": 42206},
        "deleted": [1, 2],
        "purged": [1, 2],
        "gone": {"error": 40403},
    } == seen


def test_the_broker_lets_only_one_of_the_racing_appends_in(at, topic):
    with (
        RegistryProcess(at.servers, "--topic", topic) as first,
        RegistryProcess(at.servers, "--topic", topic) as second,
        ThreadPoolExecutor(4) as threads,
    ):
        apis = [first.api, second.api]
        ids = threads.map(lambda n: apis[n % 2].register(f"s{n}", record(f"f{n}")), range(100))

        assert list(range(1, 101)) == sorted(ids)
        assert 0 < sum(api.metric("appends_lost_total") for api in apis)
        assert [0, 0] == [api.metric("misplaced_batches_total") for api in apis]


def test_rights_on_subjects_follow_the_brokers_acls(acl_peer):
    """bob is the registry's account, and may change the cluster."""
    own = ["CREATE", "READ", "WRITE", "DESCRIBE_CONFIGS"]
    with RawClient(address_of(acl_peer.plain.servers)) as admin:
        set_acls(
            admin,
            *(allow(operation, "TOPIC", "_schemas", user="bob") for operation in own),
            allow("ALL", "CLUSTER", user="bob"),
            allow("WRITE", "TOPIC", "orders"),
        )
    options = ("--behind-proxy", "--sasl-user", "bob", "--sasl-mechanism", "PLAIN")

    with RegistryProcess(acl_peer.sasl.servers, *options, KBROKER_PASSWORD=PASSWORD) as registry:
        anne, bob = (Api(registry.url, login=f"{user}:{PASSWORD}") for user in ("anne", "bob"))
        body = {"schema": '"int"'}

        assert 40101 == Api(registry.url, login="anne:wrong").code("GET", "/subjects")
        assert (1, 1) == (anne.register("orders-value", '"int"'), bob.register("shared", '"int"'))
        assert 40301 == anne.code("POST", "/subjects/payments-value/versions", body)
        assert 40301 == anne.code("POST", "/subjects/shared/versions", {"schema": '"long"'})
        assert 1 == anne.register("shared", '"int"')
        assert (["orders-value", "shared"], ["shared"]) == (anne.get("/subjects"), bob.get("/subjects"))
        assert 2 == anne.register("money.proto", 'syntax = "proto3"; message Money {}', schemaType="PROTOBUF")
