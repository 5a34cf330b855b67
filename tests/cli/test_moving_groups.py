"""The configs of groups in `kbroker export` and `kbroker import`."""

import json

import pytest

from kbroker.client.admin import topics_and_configs
from kbroker.client.errors import TooOld
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER

COMMITTED = {"share.isolation.level": "read_committed"}


@pytest.fixture
def broker(request):
    with Broker(config=getattr(request, "param", {})) as running:
        yield running


@pytest.fixture
def imported(cli, tmp_path):
    def run(groups, *options, code=0):
        entries = [{"name": name, "configs": configs} for name, configs in groups]
        (tmp_path / "cluster.json").write_text(json.dumps({"format": 1, "groups": entries}))
        return cli("import", tmp_path / "cluster.json", *options, code=code)

    return run


def exported(cli):
    return {each["name"]: each["configs"] for each in cli("export").json.get("groups", [])}


def test_the_configs_of_groups_that_do_not_exist_yet_arrive_and_a_second_import_changes_nothing(
    cli, imported
):
    groups = [("invoicing ü", COMMITTED | {"share.renew.acknowledge.enable": "FALSE"})]
    groups += [(f"g{number}", {"share.delivery.count.limit": 3}) for number in range(201)]

    imported(groups)

    assert "read_committed\n" == cli("config", "get", "group", "invoicing ü", "share.isolation.level").out
    assert (202, {"share.delivery.count.limit": "3"}) == (len(found := exported(cli)), found["g200"])
    assert "0 changes made\n" == imported(groups).out


def test_a_config_of_a_group_is_replaced_only_with_the_flag_and_none_is_deleted(cli, imported):
    before = {"share.isolation.level": "read_uncommitted", "share.auto.offset.reset": "earliest"}
    imported([("g", before)])

    assert "Pass --alter-existing" in imported([("g", COMMITTED)], code=1).err
    assert "keeps share.auto.offset.reset=earliest" in imported([("g", COMMITTED)], "--alter-existing").err
    assert {"g": before | COMMITTED} == exported(cli)


def test_a_config_that_kbroker_lacks_is_named_and_left_out_only_on_request(cli, imported):
    groups = [("a", COMMITTED), ("b", COMMITTED | {"share.later.topic.name": "dlq.b"})]

    refusal = imported(groups, code=1).err

    assert all(part in refusal for part in ("group b", "share.later.topic.name", "--skip-config"))
    assert {} == exported(cli)
    imported(groups, "--skip-config", "share.later.*")
    assert {"a": COMMITTED, "b": COMMITTED} == exported(cli)


@pytest.mark.parametrize(
    "groups, message",
    [([("g", {}), ("g", {})], "collides"), ([("", {})], 'entry 1 of "groups"'), ([("g", [])], "('g')")],
)
def test_a_wrong_group_is_named(imported, groups, message):
    assert message in imported(groups, code=1).err


def test_a_cluster_that_cannot_list_configured_groups_gives_those_that_exist(cli, imported, monkeypatch):
    async def too_old(cluster):
        raise TooOld("ListConfigResources")

    imported([("active", COMMITTED), ("future", COMMITTED)])
    cli("topic", "create", "t")
    cli("produce", "t", stdin=b"a\n")
    cli("group", "reset-offsets", "active", "--topic", "t", "--to", "beginning", "--execute")
    monkeypatch.setattr(topics_and_configs, "configured_groups", too_old)

    assert {"active": COMMITTED} == exported(cli)
    assert "only the groups that exist now" in cli("export").err


@pytest.mark.parametrize("broker", [AUTHORIZER | {"kbroker.audit.log": "off"}], indirect=True)
def test_a_user_who_may_not_read_the_configs_of_groups_is_warned(cli):
    done = cli("export", "--without=acls", "--without=quotas", "--without=users")

    assert "may be missing some group configs: this user is not authorized" in done.err
    assert "`kbroker acl allow User:ANONYMOUS describe-configs --cluster`" in done.err
