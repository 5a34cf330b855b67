"""Processes of the tests get only loopback and dummy keys. `bucket/test_cloud.py` shows that the library obeys them."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.no_cloud import KEYS, PREFIXES, endpoints
from tests.support.peers import ROOT
from tests.support.waiting import LIMIT_S

USERS = {
    "AWS_ENDPOINT_URL_S3": "mine",
    "AZURE_STORAGE_ACCOUNT_KEY": "mine",
    "GOOGLE_APPLICATION_CREDENTIALS": "mine",
}


def variables_of_a_child(environment, first="", shown="os.environ"):
    command = [sys.executable, "-c", f"{first}\nimport json, os\nprint(json.dumps(dict({shown})))"]
    found = json.loads(subprocess.check_output(command, cwd=ROOT, env=environment, timeout=LIMIT_S))
    return {name: value for name, value in found.items() if name.startswith(PREFIXES)}


def assert_only_loopback_and_dummies(variables):
    port = variables["AWS_ENDPOINT_URL"].rpartition(":")[2]
    assert endpoints(f"http://127.0.0.1:{port}") | KEYS == variables


@pytest.mark.parametrize("environment", [None, {}], ids=["inherited", "built from nothing"])
def test_a_process_that_a_test_starts_knows_no_cloud(environment):
    assert_only_loopback_and_dummies(variables_of_a_child(environment))


def test_the_users_variables_are_removed_and_kept_for_a_cluster_that_the_user_names():
    loading = "from tests.support import no_cloud"

    assert_only_loopback_and_dummies(variables_of_a_child(os.environ | USERS, loading))
    kept = variables_of_a_child(os.environ | USERS, loading, "no_cloud.with_users_credentials()")
    assert USERS.items() <= kept.items()


def test_a_key_that_a_test_has_removed_does_not_come_back(monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")

    assert "AWS_ACCESS_KEY_ID" not in variables_of_a_child(dict(os.environ))
