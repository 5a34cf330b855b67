"""The preflight hook beside objects that an earlier chart has named, as `helm template` renders it. Most need only Helm."""

from __future__ import annotations

import json
import re
import runpy
import sys
from urllib.parse import unquote

import pytest

from tests.kubernetes.chart import EXTERNAL, RENDERED_SECRETS, SASL, render
from tests.kubernetes.cluster import LIMIT_S

LONG = "orders-and-payments-of-the-shop-in-production-europe"
# Release name and values of each way to a full name that is no longer only cut.
RENAMED = {
    "release": (LONG, ()),
    "cut at a dash": ("orders-and-payments-of-the-shop-in-production-x-west", ()),
    "dots": ("orders.and.payments.of.the.shop.in.production", ()),
    "nameOverride": ("orders-and-payments-of-the-shop", ("nameOverride=events-of-production",)),
}


def of_kind(objects, kind):
    (found,) = [each for each in objects.values() if each["kind"] == kind]
    return found


def left_by(objects, *, pods=False):
    """Return the claims, and the pods, that Kubernetes makes of a rendered StatefulSet."""
    brokers = of_kind(objects, "StatefulSet")
    labels = brokers["spec"]["selector"]["matchLabels"]
    names = [f"{brokers['metadata']['name']}-{id}" for id in range(brokers["spec"]["replicas"])]
    return {
        "persistentvolumeclaims": [
            {"metadata": {"name": f"data-{name}", "labels": labels}} for name in names
        ],
        "pods": [{"metadata": {"name": name, "labels": labels}} for name in names if pods],
    }


@pytest.fixture
def preflight(tmp_path, monkeypatch):
    """Run the rendered script in a namespace with these objects, with its Role's rights. Return its refusal, or None."""
    monkeypatch.setenv("POD_NAMESPACE", "shop")
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])

    def run(objects, namespace):
        hooks = {each["kind"]: each for name, each in objects.items() if name.endswith("-hooks")}
        for name, text in hooks["ConfigMap"]["data"].items():
            (tmp_path / name).write_text(text)
        kube = __import__("kube")

        def request(path, method="GET", body=None):
            if method != "GET":  # the hook makes the secrets once its checks have passed
                assert ("POST", "namespaces/shop/secrets") == (method, path)
                return body
            resource, name, selector = re.fullmatch(
                r"namespaces/shop/(\w+)(?:/(.+)|\?labelSelector=(.+))?", path
            ).groups()
            assert any(
                resource in rule["resources"]
                and ("get" if name else "list") in rule["verbs"]
                and name in rule.get("resourceNames", [name])
                for rule in hooks["Role"]["rules"]
            ), f"the Role forbids {path}"
            if name:
                raise kube.NotFound(path)
            wanted = {tuple(each.split("=")) for each in unquote(selector).split(",")} if selector else set()
            items = namespace[resource]
            return {"items": [each for each in items if wanted <= each["metadata"].get("labels", {}).items()]}

        kube.request = request
        __import__("options").faults = lambda wanted: []  # test_options.py runs it
        main = runpy.run_path(str(tmp_path / "preflight.py"))["main"]
        main.__globals__["WANTED"] = tmp_path / "wanted.json"
        try:
            main()
        except kube.Failure as failure:
            return str(failure)
        return None

    yield run
    for script in tmp_path.glob("*.py"):
        sys.modules.pop(script.stem, None)


@pytest.mark.parametrize("name, values", RENAMED.values(), ids=RENAMED)
def test_pods_or_volumes_of_the_older_name_are_refused_and_the_advice_keeps_all_names(
    preflight, name, values
):
    many = (SASL, EXTERNAL)
    earlier = render(*values, *many, release=name, chart=RENDERED_SECRETS)
    today = render(*values, release=name)

    only_pods = left_by(earlier, pods=True) | {"persistentvolumeclaims": []}
    refusals = [preflight(today, namespace) for namespace in (only_pods, left_by(earlier))]
    (advice,) = {re.search(r"Set (fullnameOverride=\S+)\.\n", each)[1] for each in refusals}

    assert preflight(render(*values, advice, release=name), left_by(earlier, pods=True)) is None
    # Without rbac.create the secrets are rendered, as by the earlier chart.
    kept = render(*values, *many, advice, release=name)
    kept |= render(*values, *many, advice, "rbac.create=false", release=name)
    assert set() == earlier.keys() - kept.keys()


def test_the_hook_runs_before_argo_cd_or_an_install_creates_the_brokers():
    """Argo CD makes PreSync hooks of both events."""
    hooks = [each for name, each in render(release=LONG).items() if name.endswith(("-hooks", "-preflight"))]

    assert {"ConfigMap", "ServiceAccount", "Role", "RoleBinding", "Job"} == {each["kind"] for each in hooks}
    for each in hooks:
        assert {"pre-install", "pre-upgrade"} <= set(
            each["metadata"]["annotations"]["helm.sh/hook"].split(",")
        )


def test_one_restored_volume_without_labels_is_refused_unless_the_upgrade_is_forced(preflight):
    namespace = {"pods": [], "persistentvolumeclaims": [{"metadata": {"name": f"data-{LONG[:48]}-2"}}]}

    assert f"Set fullnameOverride={LONG[:48]}." in preflight(render(release=LONG), namespace)
    assert preflight(render("forceUpgrade=true", release=LONG), namespace) is None


def test_a_release_that_has_volumes_of_todays_name_goes_on_beside_older_ones(preflight):
    today = render(release=LONG)
    namespace = left_by(today, pods=True)
    namespace["persistentvolumeclaims"] += left_by(render(release=LONG, chart=RENDERED_SECRETS))[
        "persistentvolumeclaims"
    ]

    assert preflight(today, namespace) is None


def test_the_volumes_of_another_release_with_the_same_cut_name_are_not_claimed(preflight):
    other = render(release=f"{LONG[:-1]}x", chart=RENDERED_SECRETS)

    assert preflight(render(release=LONG), left_by(other, pods=True)) is None


@pytest.mark.parametrize("name, values", [("kbroker", ()), (LONG, ("persistence.enabled=false",))])
def test_the_hook_may_not_list_claims_where_no_older_volume_matters(name, values):
    hooks = {key: each for key, each in render(*values, release=name).items() if key.endswith("-hooks")}
    rules = of_kind(hooks, "Role")["rules"]

    assert {"pods", "configmaps", "secrets", "statefulsets"} == {
        resource for rule in rules for resource in rule["resources"]
    }


@pytest.mark.long
@pytest.mark.timeout(3 * LIMIT_S)
def test_the_job_refuses_an_older_volume_with_the_rights_that_kubernetes_gives_it(release):
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
        "storageClassName": "",
    }
    metadata = {"name": f"data-{LONG[:48]}-0"}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
    objects = render(release=LONG, text=json.dumps(release.cluster.values), namespace=release.namespace)
    hooks = [each for name, each in objects.items() if name.endswith(("-hooks", "-preflight"))]

    release.kubectl("apply", "--filename=-", stdin="".join(map(json.dumps, [claim, *hooks])))
    release.kubectl("wait", "jobs", "--all", "--for=condition=Failed", f"--timeout={LIMIT_S}s")

    job = of_kind(dict(enumerate(hooks)), "Job")["metadata"]["name"]
    assert f"Set fullnameOverride={LONG[:48]}." in release.kubectl("logs", f"job/{job}")
