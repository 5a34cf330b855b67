"""The authority and the passwords are made once, whoever renders the chart and whichever chart made them."""

from __future__ import annotations

import json

import pytest

from tests.kubernetes.chart import CHART, NODE_PORT, RENDERED_SECRETS, SASL, render
from tests.kubernetes.cluster import LIMIT_S, eventually
from tests.kubernetes.release import PODS

pytestmark = [pytest.mark.timeout(3 * LIMIT_S), pytest.mark.long]

ALL_SECRETS = (SASL, NODE_PORT, "drainSeconds=0")
NAMES = ["kbroker-ca", "kbroker-client", "kbroker-users"]


def test_rendering_and_applying_three_times_with_restarts_between_changes_no_secret(release):
    seen = []
    for pod in PODS:
        objects = render(*ALL_SECRETS, text=json.dumps(release.cluster.values), namespace=release.namespace)
        del objects["Pod/kbroker-test"]
        release.kubectl("delete", "jobs", "--all")  # as Argo CD does with hooks
        release.kubectl("apply", "--filename=-", stdin="".join(map(json.dumps, objects.values())))
        release.kubectl("wait", "jobs", "--all", "--for=condition=Complete", f"--timeout={LIMIT_S}s")
        release.wait_until_ready()
        release.kubectl("delete", "pod", pod)
        release.wait_until_ready()
        seen.append(release.secrets())

    assert (NAMES, [seen[0]] * 3) == (sorted(seen[0]), seen)


def test_a_release_whose_chart_rendered_the_secrets_keeps_them_and_its_records_in_both_directions(release):
    release.install(*ALL_SECRETS, chart=RENDERED_SECRETS)
    eventually(lambda: release.as_admin("topic", "create", "orders"), "a record")
    release.as_admin("produce", "orders", stdin="hello\n")
    before = release.secrets()

    for chart in (CHART, RENDERED_SECRETS):
        release.upgrade(chart=chart)

        assert (NAMES, before) == (sorted(before), release.secrets())
        assert "hello\n" == release.as_admin("consume", "orders", "--stop-at-end")


def test_a_deleted_authority_is_replaced_with_the_clients_certificate_as_the_manual_says(release):
    release.install(*ALL_SECRETS)
    before = release.secrets()

    release.kubectl("delete", "secret", "kbroker-ca")
    release.upgrade()
    release.kubectl("delete", "pod", *PODS)
    release.wait_until_ready()

    assert ["kbroker-users"] == [name for name in NAMES if before[name] == release.secrets()[name]]
    release.follow_notes()
