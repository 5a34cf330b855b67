"""A lower `kbroker.bucket.keep.ms` deletes restore points, so `kbroker config set` asks first."""

import re

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER

KEEP = "kbroker.bucket.keep.ms"


@pytest.fixture
def broker(request, tmp_path):
    options = getattr(request, "param", {"kbroker.bucket.url": f"file://{tmp_path}/bucket", KEEP: 7_200_000})
    with Broker(options | AUTHORIZER | {"allow.everyone.if.no.acl.found": True}) as running:
        yield running


def asked(cli, name, *words, code=0):
    """Change a broker's configs, and return the first part of the warning that needed a confirmation, or None."""
    said = cli("config", "set", "broker", name, *words, "--yes", code=code).err
    found = re.search("^warning: ([^;\n]*)", said, re.MULTILINE)
    assert bool(found) == ("confirmed by --yes: apply this change" in said)
    return found and found[1]


def test_only_a_change_that_lowers_the_value_in_effect_is_asked_about(cli):
    assert f"{KEEP} changes from 2 h to 1 h" == asked(cli, "", f"{KEEP}=1h")
    assert None is asked(cli, "", f"{KEEP}=1h")
    assert None is asked(cli, "", "--unset", KEEP)
    assert None is asked(cli, "", f"{KEEP}=7d")
    assert f"{KEEP} changes from 7 d to 3 d" == asked(cli, "0", f"{KEEP}=3d")
    assert None is asked(cli, "", "--unset", KEEP)
    assert f"{KEEP} changes from 3 d to 2 h" == asked(cli, "0", "--unset", KEEP)
    assert None is asked(cli, "", f"{KEEP}=-5", code=1)
    assert f"{KEEP} changes from 2 h to 0" == asked(cli, "", f"{KEEP}=0")


@pytest.mark.parametrize("broker", [{}], indirect=True)
def test_a_cluster_without_a_bucket_has_no_restore_points_to_lose(cli):
    assert None is asked(cli, "", f"{KEEP}=1h")


def test_a_user_who_may_not_read_the_value_is_asked_too(cli):
    cli("acl", "allow", "ANONYMOUS", "all", "--cluster")
    cli("acl", "deny", "ANONYMOUS", "describe-configs", "--cluster")

    assert "may delete restore points" in asked(cli, "", f"{KEEP}=1h")
