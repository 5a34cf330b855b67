"""Values that the chart refuses, and objects that the others render."""

from __future__ import annotations

import json
import re
import shutil

import pytest
import yaml

import kbroker
from kbroker.config.environment import from_environment
from kbroker.config.properties import parse_properties
from tests.kubernetes.chart import (
    CERT_MANAGER,
    CHART,
    EXTERNAL,
    GKE,
    MONITORING,
    NODE_PORT,
    ONE,
    ROOT,
    SASL,
    SHARED,
    containers,
    example,
    examples,
    mounted_options,
    pod_specs,
    render,
)
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, run

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

SERVICE = "externalAccess.service"
PUBLIC = "listeners.external.certificate.issuerRef.name=public"
TOPIC = "provisioning.topics[0]"


def broker_pod(objects):
    return pod_specs(objects)["StatefulSet/kbroker"]


def test_the_chart_passes_lint_and_names_this_version_of_kbroker():
    assert "0 chart(s) failed" in run("helm", "lint", "--strict", "--kube-version=1.34.0", CHART)
    assert kbroker.__version__ == yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]


@pytest.mark.parametrize(
    "values, message",
    [
        ("replicaCount=2", "replicaCount must be 1, or at least 3"),
        ("voterCount=4", "voterCount"),
        ("bucket.url=backups/prod", "bucket.url must be gs://"),
        ("bucket.restoreFrom=s3://id:key@backups", "bucket.restoreFrom must be .* bucket.existingSecret"),
        ("bucket.restoreAt=2h", "needs bucket.restoreFrom"),
        (
            "bucket.url=gs://backups/prod/2,bucket.restoreFrom=gs://backups/prod/",
            "never writes to its source",
        ),
        (r"overrideConfiguration.kbroker\.cluster\.voter\.count=5", "see the values voterCount"),
        ("auth.clientProtocol=sasl", "clientProtocol.*not allowed"),
        ("auth.authorization=true", "would deny every client"),
        (f"{SASL},auth.superUsers={{User:a}}", "without auth.authorization"),
        ("auth.superUsers={alice}", "auth.superUsers"),
        ("sasl.client.users={shop}", "no listener uses SASL"),
        (f"{SASL},sasl.client.users={{shop}},sasl.existingSecret=ours", "Choose one"),
        ("sasl.enabledMechanisms=GSSAPI", "enabledMechanisms"),
        (f"{SASL},sasl.enabledMechanisms=OAUTHBEARER", "needs SCRAM or PLAIN"),
        (f"{SASL},sasl.enabledMechanisms={{PLAIN,OAUTHBEARER}}", "jwksEndpointUrl"),
        ("sasl.oauthbearer.jwksSecret=ours", "has no effect"),
        (r"overrideConfiguration.kbroker\.sasl\.users=a", "would put a secret"),
        ("replicas=1", "replicas.*not allowed"),
        ("persistence.size=8GB", "persistence.size"),
        ("persistence.size=8", "persistence.size"),
        ("resources.limits.memory=1GB", "resources.limits.memory"),
        ("image.repository=example.com/kbroker:1", "image.repository"),
        ("listeners.client.protocol=TLS", "listeners.client.protocol.*PLAINTEXT"),
        ("listeners.client.sslClientAuth=required", "needs listeners.client.protocol=SSL"),
        (f"{SERVICE}.type=nodeport", "type.*NodePort"),
        (f"{SERVICE}.domain=kafka.test:9094", "service.domain"),
        (f"{SHARED},{SERVICE}.domain=", "domain is missing"),
        (f"{SHARED},listeners.external.protocol=PLAINTEXT", "protocol must be SSL"),
        (f"{EXTERNAL},{SERVICE}.domain=192.0.2.1", "must be a DNS name"),
        (f"{EXTERNAL},{SERVICE}.nodePorts={{30094}}", "needs .*type=NodePort"),
        (f"{EXTERNAL},{SERVICE}.loadBalancerIPs={{192.0.2.300}}", "loadBalancerIPs"),
        (f"{EXTERNAL},{SERVICE}.loadBalancerIPs={{192.0.2.1,192.0.2.2}}", "one address for each"),
        (f"{NODE_PORT},{SERVICE}.nodePorts={{30094,30095}}", "one port for each broker"),
        (f"{NODE_PORT},{SERVICE}.loadBalancerSourceRanges={{10.0.0.0/8}}", "no effect on a NodePort"),
        ("tls.existingSecret=ours", "no listener uses"),
        (f"{SHARED},{CERT_MANAGER},tls.existingSecret=ours", "Choose one"),
        (f"{SHARED},tls.certManager.enabled=true", "issuerRef.name is missing"),
        (f"{EXTERNAL},{CERT_MANAGER}", "cert-manager needs the host names"),
        (r"overrideConfiguration.log\.dirs=/tmp", "log.dirs is set by the chart"),
        (r"overrideConfiguration.log\.roll\.ms=9223372036854775807", "log.roll.ms.*quoted"),
        (f"{TOPIC}.name=my orders", "topics.0.name"),
        (f"{TOPIC}.name=a,{TOPIC}.replicationFactor=4", "replicationFactor of a"),
        (f"{TOPIC}.name=a,provisioning.topics[1].name=a", "lists a twice"),
        (r"overrideConfiguration.ssl\.key\.password=x", "extraEnvVars as KAFKA_SSL_KEY_PASSWORD"),
        ("maintenance.enabled=true,persistence.enabled=false", "would delete the records"),
        (
            "listeners.client.certificate.existingSecret=ours",
            "certificate needs listeners.client.protocol=SSL",
        ),
        (f"{SHARED},{PUBLIC},listeners.external.certificate.fromAuthority=true", "needs exactly one of"),
        (f"{SHARED},{PUBLIC},{CERT_MANAGER}", "no listener uses"),
        (f"{EXTERNAL},{PUBLIC}", "cert-manager needs the host names"),
        (f"{SHARED},{SERVICE}.brokerAnnotations[0].a=b", "no effect on a SharedLoadBalancer"),
        ("drainSeconds=60", "must be below terminationGracePeriodSeconds"),
    ],
)
def test_a_wrong_value_is_refused_with_its_name(values, message):
    with pytest.raises(CommandFailed) as refusal:
        render(values)

    assert re.search(message, str(refusal.value).partition("Error:")[2])


@pytest.mark.parametrize("start, newline", [("", "\n"), ("\ufeff", "\r\n")], ids=["unix", "windows"])
def test_options_reach_the_broker_as_they_were_typed(start, newline):
    text = "ü \\n {{ .Release.Name }} $(HOME)\nlisteners=x"
    typed = yaml.dump(
        {"overrideConfiguration": {"large": 604800000, "ratio": 0.5, "no": False, "text": text}}
    )

    objects = render(ONE, text=start + typed.replace("\n", newline))

    (properties,) = mounted_options(objects).values()
    read = parse_properties(properties.encode(), "server.properties")
    defaults = {"log.retention.hours": "168", "log.cleanup.policy": "delete"}
    assert {"large": "604800000", "ratio": "0.5", "no": "false", "text": text} | defaults == read


@pytest.mark.parametrize(
    "image, expected",
    [
        ("{}", f"kbroker:{kbroker.__version__}"),
        ("{registry: example.com, tag: 20260101}", "example.com/kbroker:20260101"),
        (f"{{repository: 'host:5000/k', digest: 'sha256:{'a' * 64}'}}", f"host:5000/k@sha256:{'a' * 64}"),
    ],
)
def test_the_image_is_named_by_tag_or_digest(image, expected):
    assert expected == broker_pod(render(text=f"image: {image}"))["containers"][0]["image"]


def test_fields_that_kubernetes_cannot_change_stay_as_released():
    """A change here makes `helm upgrade` fail for every installed release."""
    spec = render(SHARED, "commonLabels.team=a,podLabels.tier=b")["StatefulSet/kbroker"]["spec"]

    labels = {"name": "kbroker", "instance": "kbroker", "component": "broker"}
    assert {f"app.kubernetes.io/{key}": value for key, value in labels.items()} == spec["selector"][
        "matchLabels"
    ]
    assert ("kbroker-headless", "Parallel") == (spec["serviceName"], spec["podManagementPolicy"])
    (claim,) = spec["volumeClaimTemplates"]
    assert {"name": "data"} == claim["metadata"]
    assert {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}} == claim["spec"]


@pytest.mark.parametrize(
    "values, roles",
    [
        ("replicaCount=3", set()),
        (SHARED, {"Role"}),
        (EXTERNAL, {"Role"}),
        (NODE_PORT, {"Role", "ClusterRole"}),
        (f"{NODE_PORT},{SERVICE}.domain=nodes.test,{SERVICE}.nodePorts={{30094,30095,30096}}", {"Role"}),
        ("brokerRackAwareness.enabled=true", {"ClusterRole"}),
    ],
)
def test_a_broker_may_read_services_only_for_external_access_and_nodes_only_for_what_they_tell(values, roles):
    objects = render(values)
    del objects["Role/kbroker-hooks"], objects["Role/kbroker-test"]

    assert roles == {each["kind"] for each in objects.values() if "rules" in each}


def test_the_hooks_may_read_only_the_secrets_that_they_create():
    def rules(*values):
        return [
            each for each in render(*values)["Role/kbroker-hooks"]["rules"] if "secrets" in each["resources"]
        ]

    names = ["kbroker-ca", "kbroker-client", "kbroker-users"]
    assert [(["get", "patch"], names), (["create"], None)] == [
        (each["verbs"], each.get("resourceNames")) for each in rules(SASL, EXTERNAL)
    ]
    assert [] == rules(SASL, "tls.authoritySecret=ours,sasl.existingSecret=users")


def test_without_rbac_helm_renders_the_secrets_and_no_hook_needs_a_role():
    objects = render(SASL, SHARED, "rbac.create=false")

    assert ["Secret/kbroker-ca", "Secret/kbroker-client", "Secret/kbroker-users"] == sorted(
        name for name in objects if name.startswith(("Secret", "Role", "Job"))
    )


def test_the_brokers_container_has_neither_a_token_nor_the_key_of_the_authority():
    pod = broker_pod(render(NODE_PORT))
    mounted = {mount["name"] for mount in pod["containers"][0]["volumeMounts"]}

    volumes = [each for each in pod["volumes"] if each["name"] in mounted]
    sources = [source for each in volumes for source in each.get("projected", {}).get("sources", [each])]
    secrets = [each.get("secret") or each.get("serviceAccountToken") for each in sources]

    certificate = {"secretName": "kbroker-ca", "items": [{"key": "tls.crt", "path": "ca.crt"}]}
    assert [certificate] == list(filter(None, secrets))
    assert (False, False) == (pod["automountServiceAccountToken"], pod["enableServiceLinks"])


@pytest.mark.parametrize(
    "values, names, addresses",
    [
        (SHARED, ["broker-0.kafka.test", "kafka.test"], None),
        (f"{EXTERNAL},{SERVICE}.domain=kafka.test", ["broker-0.kafka.test", "kafka.test"], None),
        (f"{EXTERNAL},{SERVICE}.loadBalancerIPs={{192.0.2.1}}", None, ["192.0.2.1"]),
        (f"{NODE_PORT},{SERVICE}.domain=192.0.2.1,tls.extraNames={{a.test}}", ["a.test"], ["192.0.2.1"]),
    ],
)
def test_cert_manager_is_asked_for_the_advertised_names(values, names, addresses):
    objects = render(ONE, values, CERT_MANAGER)

    spec = objects["Certificate/kbroker"]["spec"]
    assert (names, addresses) == (spec.get("dnsNames"), spec.get("ipAddresses"))
    secrets = {each["secret"]["secretName"] for each in broker_pod(objects)["volumes"] if "secret" in each}
    assert {spec["secretName"], "kbroker-ca"} == secrets


def test_a_public_issuer_is_asked_only_for_the_names_of_its_listener():
    objects = render(SHARED, SASL, PUBLIC, f"{TOPIC}.name=orders")

    (spec,) = [each["spec"] for each in objects.values() if each["kind"] == "Certificate"]
    assert {"kafka.test", *(f"broker-{id}.kafka.test" for id in range(3))} == set(spec["dnsNames"])
    (mounted,) = [each for each in broker_pod(objects)["volumes"] if spec["secretName"] in json.dumps(each)]
    assert ["tls.crt", "tls.key"] == [item["key"] for item in mounted["secret"]["items"]]
    assert spec["secretName"] not in json.dumps(objects["Job/kbroker-provisioning"])


@pytest.mark.parametrize("values", ["replicaCount=3", f"{SASL},{EXTERNAL},sasl.client.users={{shop}}"])
def test_the_same_values_render_the_same_objects_and_no_secret(values):
    """Argo CD renders without a cluster, and applies every difference."""
    objects = render(values)

    assert objects == render(values)
    assert [] == [name for name in objects if name.startswith("Secret/")]


@pytest.mark.parametrize("access", ["externalAccess.enabled=false", EXTERNAL, NODE_PORT, SHARED])
def test_no_number_of_brokers_or_voters_changes_the_pods(access):
    counts = ("replicaCount=1", "replicaCount=3", "replicaCount=6,voterCount=5")

    one, three, six = (
        render(GKE / "standard.yaml", access, each)["StatefulSet/kbroker"]["spec"] for each in counts
    )

    assert one | {"replicas": 6} == three | {"replicas": 6} == six


def test_a_further_node_port_restarts_no_broker_and_a_changed_first_one_does():
    def template(*ports):
        values = f"replicaCount={len(ports)},{SERVICE}.nodePorts={{{','.join(map(str, ports))}}}"
        return render(NODE_PORT, values)["StatefulSet/kbroker"]["spec"]["template"]

    assert template(30001) == template(30001, 30002, 30003, 30004) != template(30009)


@pytest.mark.parametrize("brokers, voters, founders", [(1, 5, 1), (3, 5, 3), (4, 5, 3), (6, 3, 3), (6, 5, 5)])
def test_an_odd_number_founds_the_cluster_once_all_brokers_answer(brokers, voters, founders):
    files = render(f"replicaCount={brokers},voterCount={voters}")["ConfigMap/kbroker"]["data"]

    assert [str(founders), str(brokers)] == re.findall(r"=(\d+)", files["founding.sh"])


@pytest.mark.parametrize(
    "values, follows",
    [
        (ONE, True),
        (r"overrideConfiguration.default\.replication\.factor=2", False),
        ("extraEnvVars[0].name=KAFKA_DEFAULT_REPLICATION_FACTOR", False),
    ],
)
def test_default_replicas_follow_the_brokers_unless_the_values_name_a_number(values, follows):
    names = [each["name"] for each in broker_pod(render(values))["containers"][0]["env"]]

    assert follows == ("KAFKA_KBROKER_DEFAULT_REPLICATION_FACTOR_MAX" in names)


@pytest.mark.parametrize("brokers, rule", [(3, "DoNotSchedule"), (1, "ScheduleAnyway")])
def test_routers_are_spread_over_zones_as_brokers_are_and_need_no_node_of_their_own(brokers, rule):
    pod = pod_specs(render(GKE / "standard.yaml", SHARED, f"replicaCount={brokers}"))[
        "Deployment/kbroker-router"
    ]

    spread = pod["topologySpreadConstraints"][0]
    assert (rule, "router") == (
        spread["whenUnsatisfiable"],
        spread["labelSelector"]["matchLabels"]["app.kubernetes.io/component"],
    )
    assert ["preferredDuringSchedulingIgnoredDuringExecution"] == list(pod["affinity"]["podAntiAffinity"])


def test_the_hook_knows_the_hash_that_the_new_pods_will_carry():
    objects = render(SASL, "podAnnotations.note=a")

    annotations = objects["StatefulSet/kbroker"]["spec"]["template"]["metadata"]["annotations"]
    wanted = json.loads(objects["ConfigMap/kbroker-hooks"]["data"]["wanted.json"])
    assert ("a", wanted["template"]) == (annotations["note"], annotations["kbroker/template"])
    assert wanted["template"] not in json.dumps(render(SASL, "podAnnotations.note=b"))


@pytest.mark.parametrize(
    "release, name",
    [
        ("shop", "shop-kbroker"),
        ("shop.eu", "shop-eu-kbroker"),
        ("42-review", "k42-review-kbroker"),
        ("r" * 44, "r" * 44 + "-kbr"),  # as earlier charts named it
    ],
)
def test_the_objects_are_named_after_the_release(release, name):
    assert f"StatefulSet/{name}" in render(release=release)


def test_long_releases_and_aliases_share_no_object(tmp_path):
    assert set() == render(release="r" * 52 + "1").keys() & render(release="r" * 52 + "2").keys()

    shutil.copytree(CHART, tmp_path / "charts" / "kbroker")
    aliases = [{"name": "kbroker", "version": "*", "alias": alias} for alias in ("auditLog", "audit_trail")]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": aliases}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    for release in ("shop", "r" * 47):
        names = [each["metadata"]["name"] for each in render(release=release, chart=tmp_path).values()]
        assert 2 == sum(name.endswith("-headless") for name in names)
        assert all(re.fullmatch(r"[a-z][a-z0-9-]{,62}", name) for name in names)


def test_an_ordinary_provisioning_job_gets_a_new_name_only_for_new_work():
    def job(*values):
        objects = render("provisioning.useHelmHooks=false", f"{TOPIC}.name=a", *values)
        (found,) = [each for name, each in objects.items() if name.startswith("Job/kbroker-topics-")]
        assert "annotations" not in found["metadata"]
        return found["metadata"]["name"]

    assert job() == job("drainSeconds=1")
    assert 4 == len({job(), job(f"{TOPIC}.partitions=2"), job("image.tag=new"), job("confirmUpgrade=once-1")})


def test_annotations_reach_each_load_balancer_the_inner_services_and_the_pods_of_all_jobs():
    objects = render(
        f"{EXTERNAL},{SERVICE}.annotations.all=a,{SERVICE}.brokerAnnotations[0].own=b",
        "service.annotations.inner=c,service.headless.annotations.headless=d",
        f"{TOPIC}.name=a,provisioning.podAnnotations.mesh=no",
    )

    assert [{"all": "a", "own": "b"}, {"all": "a"}, {"inner": "c"}, {"headless": "d"}] == [
        objects[f"Service/kbroker{suffix}"]["metadata"]["annotations"]
        for suffix in ("-0-external", "-1-external", "", "-headless")
    ]
    pods = [each["spec"].get("template", each) for each in objects.values() if each["kind"] in ("Job", "Pod")]
    assert ["no"] * 4 == [each["metadata"]["annotations"]["mesh"] for each in pods]


def test_managed_prometheus_scrapes_the_brokers_and_its_rules_name_its_job():
    objects = render("metrics.podMonitoring.enabled=true,metrics.podMonitoring.rules=true", release="shop")

    pod = objects["StatefulSet/shop-kbroker"]["spec"]["template"]
    scrape = objects["PodMonitoring/shop-kbroker"]["spec"]
    assert scrape["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert scrape["endpoints"][0]["port"] in [port["name"] for port in pod["spec"]["containers"][0]["ports"]]
    (group,) = objects["Rules/shop-kbroker"]["spec"]["groups"]
    assert {"shop-kbroker"} == set(
        re.findall(r'job="(.*?)"', " ".join(rule["expr"] for rule in group["rules"]))
    )


def test_the_values_for_gke_leave_out_the_series_of_partitions_and_no_others():
    objects = render(GKE / "autopilot.yaml", "metrics.podMonitoring.enabled=true")
    rows = re.findall(
        r"^\| `(\w+)` \| \w+ \|(.*?)\|", (ROOT / "docs/reference/metrics.md").read_text(), re.MULTILINE
    )

    (rule,) = objects["PodMonitoring/kbroker"]["spec"]["endpoints"][0]["metricRelabeling"]

    of_partitions = [name for name, labels in rows if labels.strip() == "`topic`, `partition`"]
    assert of_partitions == [name for name, _ in rows if re.fullmatch(rule["regex"], name)] != []


def test_no_alert_reads_the_value_of_a_counter():
    """Managed Prometheus subtracts the first value that it has scraped."""
    (group,) = yaml.safe_load((CHART / "files/alerts.yaml").read_text())["groups"]
    expressions = " ".join(rule["expr"] for rule in group["rules"])

    uses = re.findall(r"(rate\()?\b\w+_(?:total|sum|count|bucket)\b", expressions)

    assert {"rate("} == set(uses)


def test_mapping_rules_reach_the_broker_as_they_were_typed():
    rules = r"RULE:^CN=(\w+)\.shop,.*$/$1/L,DEFAULT"
    pod = broker_pod(render(text=json.dumps({"auth": {"principalMappingRules": rules}})))

    variables = {each["name"]: each.get("value") for each in pod["containers"][0]["env"]}

    assert rules == from_environment(variables, read=None).options["ssl.principal.mapping.rules"]


def test_a_closed_network_policy_admits_labelled_pods_and_the_charts_own():
    objects = render(SHARED, "networkPolicy.allowExternal=false")
    rules = {rule["ports"][0]["port"]: rule for rule in objects["NetworkPolicy/kbroker"]["spec"]["ingress"]}

    def admits(port, labels):
        return any(
            peer["podSelector"]["matchLabels"].items() <= labels.items() for peer in rules[port]["from"]
        )

    router = objects["Deployment/kbroker-router"]["spec"]["template"]["metadata"]["labels"]
    assert admits(9092, {"kbroker-client": "true"})
    assert admits(9092, objects["Pod/kbroker-test"]["metadata"]["labels"])
    assert admits(9094, router)
    assert not admits(9092, router)
    assert admits(9093, objects["StatefulSet/kbroker"]["spec"]["template"]["metadata"]["labels"])
    assert not admits(9093, objects["Pod/kbroker-test"]["metadata"]["labels"])


def test_monitoring_has_the_projects_rules_and_dashboard_and_scrapes_each_pod_once():
    objects = render(SHARED, MONITORING)

    up = 'up{job="kbroker", namespace="shop", service="kbroker-headless"}'
    rules = (CHART / "files/alerts.yaml").read_text()
    rules = rules.replace(
        'absent(up{job="kbroker"})', f"count by (job, namespace, service) ({up}) < 3 or absent({up})"
    )
    assert yaml.safe_load(rules) == objects["PrometheusRule/kbroker"]["spec"]
    dashboard = objects["ConfigMap/kbroker-dashboard"]["data"]["kbroker.json"]
    assert json.loads((CHART / "files/dashboard.json").read_text()) == json.loads(dashboard)
    monitor = objects["ServiceMonitor/kbroker"]["spec"]
    wanted = monitor["selector"]["matchLabels"].items()
    (service,) = [each for each in objects.values() if wanted <= each["metadata"]["labels"].items()]
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]


RARE_VALUES = """
image: {pullSecrets: [registry]}
commonLabels: {team: shop}
podAnnotations: {note: "a: b"}
tolerations: [{key: dedicated, operator: Exists}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}]
persistence: {storageClass: "-", annotations: {backup: daily}}
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
serviceAccount: {name: ours, annotations: {owner: shop}}
networkPolicy: {allowExternal: false, clientsFrom: [{namespaceSelector: {}}], metricsFrom: [{podSelector: {}}]}
listeners: {client: {protocol: SSL, sslClientAuth: required}, interbroker: {acceptBoth: true}}
tls: {certManager: {enabled: true, issuerRef: {name: ours}}}
externalAccess:
  enabled: true
  service: {
    loadBalancerIPs: [192.0.2.1, 192.0.2.2, 192.0.2.3], loadBalancerSourceRanges: [10.0.0.0/8],
    loadBalancerClass: example.com/lb}
updateStrategy: {type: OnDelete}
minReadySeconds: 5
maintenance: {enabled: true}
sidecars:
  - name: more
    image: more
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
extraEnvVars: [{name: TZ, value: UTC}]
extraVolumes: [{name: more, emptyDir: {}}]
extraVolumeMounts: [{name: more, mountPath: /more}]
extraDeploy: [{apiVersion: v1, kind: ConfigMap, metadata: {name: "{{ .Release.Name }}-more"}}]
"""


def test_the_api_server_accepts_the_manuals_examples_and_rare_values_under_the_longest_name(
    local_cluster, release
):
    assert examples()

    for text in [*examples(), RARE_VALUES]:
        objects = render(text=text, release="r" * 53, namespace=release.namespace)
        accounts = [each["metadata"]["name"] for each in objects.values() if each["kind"] == "ServiceAccount"]
        for pod in (each["spec"] for each in objects.values() if each["kind"] == "Pod"):
            if (
                pod.get("serviceAccountName") in accounts
            ):  # a pod's account must exist, and a dry run makes none
                pod["serviceAccountName"] = "default"
        assert len(objects) == len(release.validate(objects.values()))


def test_a_bucket_gives_the_brokers_its_options_its_keys_and_the_image_full():
    objects = render(
        "image.tag=7", "bucket.restoreAt=@1800000000,bucket.existingSecret=keys", text=example("restoreFrom")
    )
    [broker] = broker_pod(objects)["containers"]
    variables = {each["name"]: each.get("value") for each in broker["env"]}

    assert "kbroker:7-full" == broker["image"]
    assert ["gs://backups/prod/002", "gs://backups/prod/001", "@1800000000"] == [
        variables[f"KAFKA_KBROKER_{each}"] for each in ("BUCKET_URL", "RESTORE_URL", "RESTORE_AT")
    ]
    assert [{"secretRef": {"name": "keys"}}] == broker["envFrom"]
    assert ["/livez", "/readyz"] == [
        broker[each]["httpGet"]["path"] for each in ("startupProbe", "readinessProbe")
    ]
    assert "iam.gke.io/gcp-service-account" in objects["ServiceAccount/kbroker"]["metadata"]["annotations"]


def test_maintenance_pods_get_the_brokers_credentials_for_the_bucket():
    objects = render(
        "maintenance.enabled=true,bucket.url=s3://backups/prod,bucket.existingSecret=keys",
        "extraEnvVars[0].name=AWS_REGION,extraEnvVars[0].value=eu-west-1",
    )
    pod = objects["Deployment/kbroker-maintenance-0"]["spec"]["template"]["spec"]
    [container] = pod["containers"]

    assert "kbroker" == pod["serviceAccountName"]
    assert "ServiceAccount/kbroker" in objects
    assert [{"secretRef": {"name": "keys", "optional": True}}] == container["envFrom"]
    assert [{"name": "AWS_REGION", "value": "eu-west-1"}] == container["env"]


@pytest.mark.parametrize("values", ["bucket=null", "bucket.url=file:///mnt/backups/prod"])
def test_without_a_clouds_bucket_the_brokers_keep_the_small_image(values):
    [broker] = broker_pod(render("image.tag=7", values))["containers"]

    assert ("kbroker:7", "/readyz") == (broker["image"], broker["startupProbe"]["httpGet"]["path"])


def test_global_values_are_the_defaults_of_the_image_and_the_volume():
    objects = render(
        SHARED,
        "global.storageClass=fast",
        "global.imageRegistry=registry.example.com",
        "global.imagePullSecrets[0]=first",
        "global.imagePullSecrets[1].name=second",
    )
    pod, [claim] = broker_pod(objects), objects["StatefulSet/kbroker"]["spec"]["volumeClaimTemplates"]

    assert "fast" == claim["spec"]["storageClassName"]
    images = {container["image"] for spec in pod_specs(objects).values() for container in containers(spec)}
    assert ["registry.example.com"] * 2 == [image.partition("/")[0] for image in images]
    assert [{"name": "first"}, {"name": "second"}] == pod["imagePullSecrets"]
