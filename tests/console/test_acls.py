"""The ACL page for clusters of other versions. test_permissions.py has the page with a running broker."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kbroker.client.admin.acls import OWN_FEATURE, UPGRADE
from kbroker.console.pages import security
from tests.support.acls import deny


@pytest.mark.parametrize(
    ("features", "upgrade"), [({}, UPGRADE), ({OWN_FEATURE: 1}, None)], ids=["old", "new"]
)
async def test_the_page_warns_if_the_cluster_ignores_the_denial_of_a_network(monkeypatch, features, upgrade):
    denial = deny("READ", "TOPIC", "t", host="10.0.0.0/8")
    monkeypatch.setattr(security, "applying_to", AsyncMock(return_value=[denial]))
    cluster = SimpleNamespace(any=AsyncMock(return_value=SimpleNamespace(features=features)))
    page = SimpleNamespace(cluster=cluster, text=lambda _: "", rows=list, render=lambda _, **values: values)

    assert upgrade == (await security.acls(page))["upgrade"]
