"""Who the rendered NetworkPolicies admit, in a new release and after upgrades, and shared issuers. Needs only Helm."""

from __future__ import annotations

import json
import re
import shutil
from contextlib import nullcontext

import pytest

from tests.kubernetes.chart import CERT_MANAGER, CHART, CHART_0_25, SASL, SHARED, pod_specs, render
from tests.kubernetes.cluster import CommandFailed
from tests.kubernetes.simulated import SimulatedRelease

CONSOLE = "console.enabled=true"
BILLING = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "billing"}}}
FROM_BILLING = {"networkPolicy": {"clientsFrom": [BILLING]}}
OPEN, CLOSED = "networkPolicy.allowExternal=true", "networkPolicy.allowExternal=false"
NAMESPACE = {"podSelector": {}}
LABELLED = {"podSelector": {"matchLabels": {"kbroker-client": "true"}}}
SHARED_ISSUER = f"{SHARED},{CERT_MANAGER},tls.certManager.issuerRef.kind=ClusterIssuer"


@pytest.fixture
def simulated(tmp_path):
    return SimulatedRelease(tmp_path)


def admitted(objects, part=""):
    """Return the peers that may connect, or None for every source."""
    policy = objects.get(f"NetworkPolicy/kbroker{part}")
    return policy and policy["spec"]["ingress"][0].get("from")


def test_a_new_release_without_authentication_admits_its_namespace_and_keeps_the_metrics_open():
    objects = render(CONSOLE, "schemaRegistry.enabled=true", SHARED, "listeners.external.protocol=SASL_SSL")

    assert [[NAMESPACE]] * 3 == [admitted(objects, part) for part in ("", "-registry", "-console")]
    assert {"ports": [{"port": 9404}]} in objects["NetworkPolicy/kbroker"]["spec"]["ingress"]


@pytest.mark.parametrize(
    "values, more, expected",
    [(SASL, {}, None), (SASL, FROM_BILLING, [NAMESPACE, BILLING]), (OPEN, FROM_BILLING, None)],
)
def test_authentication_and_allow_external_admit_all_and_clients_from_applies_by_itself(
    values, more, expected
):
    objects = render(CONSOLE, values, text=json.dumps(more))

    assert (expected, expected) == (admitted(objects), admitted(objects, "-console"))


@pytest.mark.parametrize("looks_up", [True, False])
def test_a_closed_release_stays_closed_and_a_new_clients_from_closes_an_open_one(simulated, looks_up):
    simulated.deploy()
    simulated.deploy(looks_up=looks_up)
    assert [NAMESPACE] == admitted(simulated.objects)

    simulated.deploy(OPEN)
    simulated.deploy(looks_up=looks_up, **FROM_BILLING)
    assert [NAMESPACE, BILLING] == admitted(simulated.objects)


@pytest.mark.parametrize("values", [pytest.param({}, marks=pytest.mark.long), FROM_BILLING])
def test_an_upgrade_of_chart_0_25_admits_every_source_as_before(simulated, values):
    simulated.deploy(CONSOLE, chart=CHART_0_25, **values)

    for _ in range(2):
        assert "Set networkPolicy.allowExternal=true" in simulated.refusal(
            CONSOLE, "forceUpgrade=true", **values
        )
        simulated.deploy(CONSOLE, looks_up=True, **values)
        assert (None, None) == (admitted(simulated.objects), admitted(simulated.objects, "-console"))
    simulated.deploy(CONSOLE, OPEN, **values)

    simulated.deploy(CONSOLE, CLOSED, looks_up=True)
    assert LABELLED in admitted(simulated.objects, "-console")


def test_the_console_of_chart_0_25_stays_open_next_to_closed_brokers(simulated):
    simulated.deploy(CONSOLE, CLOSED, chart=CHART_0_25)

    for _ in range(2):
        assert "allowExternalConsole=true" in simulated.refusal(CONSOLE, CLOSED)
        simulated.deploy(CONSOLE, looks_up=True)
        assert (LABELLED, None) == (admitted(simulated.objects)[0], admitted(simulated.objects, "-console"))

    simulated.deploy(CONSOLE, CLOSED, "networkPolicy.allowExternalConsole=true")
    assert admitted(simulated.objects, "-console") is None
    simulated.deploy(CONSOLE, CLOSED, "networkPolicy.allowExternalConsole=false", looks_up=True)
    assert LABELLED in admitted(simulated.objects, "-console")


def test_without_lookup_only_authentication_widens_access_and_a_rollback_passes(simulated):
    simulated.deploy(**FROM_BILLING)
    assert "cannot look up" in simulated.refusal(SASL)
    simulated.deploy(CLOSED)
    assert "cannot look up" in simulated.refusal()

    simulated.roll_back(1)
    simulated.deploy()
    simulated.deploy(SASL)

    assert admitted(simulated.objects) is None


def test_the_option_in_the_notes_admits_another_namespace(tmp_path):
    # Helm prints the notes only for an install, which needs a cluster.
    copy = shutil.copytree(CHART, tmp_path / "kbroker")
    (copy / "NOTES.txt").write_text((CHART / "templates" / "NOTES.txt").read_text())
    (copy / "templates" / "notes.yaml").write_text(
        'kind: Notes\nmetadata: {name: notes}\ntext: {{ tpl (.Files.Get "NOTES.txt") . | toJson }}'
    )

    peers = re.search(
        r"--set-json 'networkPolicy.clientsFrom=(.*)'", render(chart=copy)["Notes/notes"]["text"]
    )[1]

    assert [BILLING] == json.loads(peers.replace("NAMESPACE", "billing"))
    assert (
        "clientsFrom has no effect"
        in render(OPEN, text=json.dumps(FROM_BILLING), chart=copy)["Notes/notes"]["text"]
    )


def test_the_consoles_token_is_in_a_secret_that_upgrades_keep(simulated):
    simulated.deploy(CONSOLE)
    token = simulated.objects["Secret/kbroker-console"]["data"]["token"]

    simulated.deploy(CONSOLE)

    (variable,) = pod_specs(simulated.revisions[-1])["Deployment/kbroker-console"]["containers"][0]["env"]
    assert {"name": "kbroker-console", "key": "token"} == variable["valueFrom"]["secretKeyRef"]
    assert {"token": token} == simulated.objects["Secret/kbroker-console"]["data"]
    assert token != render(CONSOLE, "rbac.create=false")["Secret/kbroker-console"]["data"]["token"]


def test_a_shared_issuer_is_refused_and_the_named_value_changes_no_object():
    with pytest.raises(
        CommandFailed, match=r"ClusterIssuer ours would have full access to listeners\.external"
    ) as refusal:
        render(SHARED_ISSUER)

    objects = render(SHARED_ISSUER, re.search(r"set (\S+=true)\.", str(refusal.value))[1])

    private = render(SHARED, CERT_MANAGER)
    assert (private.keys(), private["StatefulSet/kbroker"]) == (
        objects.keys(),
        objects["StatefulSet/kbroker"],
    )


@pytest.mark.parametrize(
    "values, is_refused",
    [
        (f"{SASL},auth.authorization=true", False),
        (r"overrideConfiguration.authorizer\.class\.name=StandardAuthorizer", False),
        ("tls.clientCASecret=ours", False),
        ("listeners.external.protocol=SASL_SSL", False),
        ("auth.authorization=true,auth.allowEveryoneIfNoAclFound=true", True),
        ("tls.certManager.issuerRef.kind=AWSPCAClusterIssuer", True),
    ],
)
def test_a_shared_issuer_is_accepted_if_its_certificates_alone_give_no_access(values, is_refused):
    with pytest.raises(CommandFailed, match="full access") if is_refused else nullcontext():
        assert "Certificate/kbroker" in render(SHARED_ISSUER, values)
