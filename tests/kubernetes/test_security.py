"""Logins, ACLs and quotas from values, on three brokers, as a client outside sees them."""

from __future__ import annotations

import base64
import json
import re
import sys
import time

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey

from tests.kubernetes.chart import EXTERNAL, example
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually, run
from tests.kubernetes.local import LocalCluster
from tests.kubernetes.release import PODS, in_new_namespace
from tests.support import clients

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

PROVIDER = ECKey.generate_key("P-256", {"kid": "one", "alg": "ES256"})
ALL_MECHANISMS = "sasl.enabledMechanisms={SCRAM-SHA-512,SCRAM-SHA-256,PLAIN,OAUTHBEARER}"
TOKENS = "sasl.oauthbearer.jwksSecret=provider,sasl.oauthbearer.expectedAudience=kafka,sasl.oauthbearer.expectedIssuer=ours"
REGISTRY = "schemaRegistry.enabled=true,schemaRegistry.replicaCount=1"
BUCKET = {
    "bucket": {"url": "file:///backups/prod"},
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}

# kcat takes no token.
LIST_TOPICS_WITH_TOKEN = """
import sys, time, confluent_kafka
servers, authority, token = sys.argv[1:]
settings = {"bootstrap.servers": servers, "security.protocol": "SASL_SSL", "ssl.ca.location": authority}
settings |= {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: (token, time.time() + 600)}
client = confluent_kafka.Producer(settings)
client.poll(0)
print(*client.list_topics(timeout=60).topics)
"""


@pytest.fixture(scope="module")
def release(cluster, tmp_path_factory):
    clients.require("kcat", "apt-get install kcat")
    with in_new_namespace(cluster, tmp_path_factory.mktemp("client")) as made:
        keys = json.dumps({"keys": [PROVIDER.as_dict(private=False)]})
        made.kubectl("create", "secret", "generic", "provider", f"--from-literal=jwks.json={keys}")
        (made.folder / "values.yaml").write_text(example("authorization: true"))
        outside = f"{EXTERNAL},externalAccess.service.type={cluster.reachable[0]}"
        parts = [REGISTRY, "console.enabled=true"]
        if isinstance(cluster, LocalCluster):
            cluster.share_folder(made.namespace, "backups")
            parts.append(made.folder / "bucket.json")
            parts[-1].write_text(json.dumps(BUCKET))
        made.install(made.folder / "values.yaml", outside, ALL_MECHANISMS, TOKENS, *parts)
        yield made


@pytest.fixture(scope="module")
def servers(release):
    return release.follow_notes()


def password_of(release, user):
    return base64.b64decode(release.get("secret", "kbroker-users")["data"][user]).decode()


@pytest.fixture
def kcat(release, servers):
    def as_user(user, *words, mechanism="SCRAM-SHA-512", password=None, stdin=""):
        login = [
            f"mechanism={mechanism}",
            f"username={user}",
            f"password={password or password_of(release, user)}",
        ]
        tls = ["-Xsecurity.protocol=SASL_SSL", f"-Xssl.ca.location={release.folder}/ca.crt"]
        command = ["kcat", "-b", servers, *tls, *(f"-Xsasl.{each}" for each in login), *words]
        return run(*release.cluster.outside(*command), stdin=stdin)

    return as_user


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"])
def test_a_user_writes_and_another_reads_as_their_acls_allow(release, kcat, mechanism):
    kcat("shop", "-P", "-t", "orders", mechanism=mechanism, stdin=f"{mechanism}\n")

    assert mechanism in kcat("billing", "-C", "-e", "-t", "orders", mechanism=mechanism).split()


def test_a_wrong_password_and_an_operation_without_an_acl_are_refused(release, kcat):
    with pytest.raises(CommandFailed, match="Authentication failed"):
        kcat("shop", "-C", "-e", "-t", "orders", password="guessed")
    with pytest.raises(CommandFailed, match="Topic authorization failed"):
        kcat("billing", "-P", "-t", "orders", stdin="forged\n")

    assert password_of(release, "billing") not in release.logs()


@pytest.mark.parametrize("subject, topics", [("shop", ["orders"]), ("stranger", [])])
def test_a_token_of_the_identity_provider_has_the_rights_of_its_subject(release, servers, subject, topics):
    claims = {
        "sub": subject,
        "iss": "ours",
        "aud": "kafka",
        "iat": int(time.time()),
        "exp": int(time.time()) + 600,
    }
    token = jwt.encode({"alg": "ES256", "kid": "one"}, claims, PROVIDER)

    command = [sys.executable, "-c", LIST_TOPICS_WITH_TOKEN, servers, release.folder / "ca.crt", token]

    assert topics == run(*release.cluster.outside(*command)).split()


def test_the_declared_quota_and_the_prefixed_acl_exist(release, servers):
    login = release.folder / "with-authority.properties"
    trust = f"ssl.truststore.type=PEM\nssl.truststore.location={release.folder}/ca.crt\n"
    login.write_text((release.folder / "admin.properties").read_text() + trust)

    def ask(*words):
        connection = ["--bootstrap-server", servers, "--command-config", login]
        return run(*release.cluster.outside(sys.executable, "-m", *words, *connection))

    quotas = ask("kbroker.cli.kafka_tools", "kafka-configs", "--describe", "--user", "shop")
    assert "producer_byte_rate=1048576" in quotas
    (line,) = [line for line in ask("kbroker", "acl", "list").splitlines() if "billing-" in line]
    assert "prefixed" in line.lower()


def test_the_schema_registry_gives_each_user_the_rights_that_they_have_on_the_topic(release):
    def register(user):
        script = f"""
            echo 'message Order {{ optional string id = 1; }}' >$TMPDIR/order.proto
            export KBROKER_SCHEMA_REGISTRY_LOGIN={user}:$(cat /mnt/users/{user})
            kbroker schema register orders-value $TMPDIR/order.proto --output=json \\
                --schema-registry https://kbroker-registry:8081 --ca /mnt/pod/ca.crt
        """
        return json.loads(release.inside("sh", "-ec", script))

    with pytest.raises(CommandFailed, match="the Write permission on the topic orders"):
        register("billing")
    assert 1 == register("shop")["id"]
    assert "_schemas" in release.as_admin("acl", "list")


def test_helm_test_covers_both_listeners_and_all_parts_and_leaves_no_topic_and_no_acl(release):
    def state():
        return release.as_admin("topic", "list"), release.as_admin("acl", "list")

    before, findings = state(), release.test()

    assert all(f"ok\t{listener}: broker 2: consume" in findings for listener in ("client", "external"))
    assert all(f"ok\t{check}\t" in findings for check in ("registry: read", "registry: delete", "console"))
    assert isinstance(release.cluster, LocalCluster) == ("ok\tbackup\tnew whole point" in findings)
    assert before == state()


def test_an_upgrade_adds_a_user_without_a_restart_and_keeps_the_passwords(release, kcat):
    before = password_of(release, "shop"), release.containers()

    release.upgrade("sasl.client.users={shop,billing,late}")

    eventually(lambda: kcat("late", "-L"), "the new user's login")
    assert before == (password_of(release, "shop"), release.containers())


def test_a_rollback_takes_the_user_away_and_leaves_a_changed_password(release):
    release.kubectl("patch", "secret", "kbroker-users", '--patch={"stringData": {"billing": "changed"}}')

    release.helm("rollback", "kbroker", "1")

    assert ["admin", "billing", "schema-registry", "shop"] == sorted(release.secrets()["kbroker-users"])
    assert "changed" == password_of(release, "billing")


@pytest.mark.long
def test_the_registry_logs_in_with_a_changed_password_after_the_brokers_have_restarted(release):
    def registry():
        (pod,) = release.get("pods", "--selector=app.kubernetes.io/component=registry")["items"]
        return pod["status"]["containerStatuses"][0]["containerID"]

    before = registry()
    release.kubectl(
        "patch", "secret", "kbroker-users", '--patch={"stringData": {"schema-registry": "changed"}}'
    )

    release.kubectl("delete", "pod", *PODS)
    release.wait_until_ready()

    release.kubectl("wait", "deploy/kbroker-registry", "--for=condition=Available", f"--timeout={LIMIT_S}s")
    assert "ok\tregistry: read" in release.test()
    assert before == registry()


@pytest.mark.long
def test_a_registry_and_a_console_that_do_not_run_fail_helm_test(release):
    release.kubectl("scale", "deploy/kbroker-registry", "deploy/kbroker-console", "--replicas=0")
    release.kubectl("wait", "pod", "--selector=kbroker-client", "--for=delete", f"--timeout={LIMIT_S}s")

    with pytest.raises(CommandFailed) as failure:
        release.test()

    for part in ("registry", "console"):
        assert re.search(rf"failed\t{part}\t.*kubectl logs deploy/kbroker-{part}", str(failure.value))
