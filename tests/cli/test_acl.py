"""`kbroker acl`, and the other verbs as a user with few permissions."""

import re
import shlex

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD

ANNE = ("--sasl-user", "anne")
OPTIONS = AUTHORIZER | {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
    "super.users": "User:admin",
    "kbroker.audit.log": "off",
}


@pytest.fixture(scope="module")
def broker():
    with Broker(config=OPTIONS) as running:
        yield running


@pytest.fixture
def acl(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    return lambda words, **expected: cli("acl", *words.split(" "), "--sasl-user", "admin", **expected)


def test_a_user_produces_and_consumes_only_while_allowed(cli, acl, topic):
    assert "kbroker acl allow" in cli("produce", topic, *ANNE, stdin=b"early\n", code=1).err

    assert 3 == len(acl(f"allow anne produce consume --topic {topic} --group readers").rows)
    cli("produce", topic, *ANNE, stdin=b"allowed\n")
    assert "allowed\n" == cli("consume", topic, "--group", "readers", "--stop-at-end", *ANNE).out
    assert 3 == len(cli("topic", "describe", topic, *ANNE).rows)
    assert (
        "CLUSTER_AUTHORIZATION_FAILED" in cli("acl", "allow", "anne", "all", "--cluster", *ANNE, code=1).err
    )

    assert 1 == len(acl("remove anne produce").rows)
    assert "AUTHORIZATION_FAILED" in cli("produce", topic, *ANNE, stdin=b"late\n", code=1).err


def test_a_denied_consumer_is_told_what_it_may_not_do(cli, acl, broker):
    topic = broker.create_topic("described-only")
    acl(f"allow anne describe --topic {topic}")

    assert f"{topic}-0 cannot be read: you are not authorized" in cli("consume", topic, *ANNE, code=1).err


def test_a_list_shows_the_acls_that_apply_by_prefix_and_to_everybody(acl):
    acl("allow User:bob DescribeConfigs --topic shop. --prefixed --host ::1")
    acl("deny * all --topic shop.orders")
    acl("allow bob read --topic other")

    assert [
        ["User:bob", "0:0:0:0:0:0:0:1", "ALLOW", "DESCRIBE_CONFIGS", "TOPIC", "PREFIXED", "shop."],
        ["User:*", "*", "DENY", "ALL", "TOPIC", "LITERAL", "shop.orders"],
    ] == acl("list bob --topic shop.orders").rows
    assert ["shop."] == [each["resource"] for each in acl("remove bob --host ::1 --output json").json]


def test_removing_what_a_user_may_do_keeps_the_denials(acl):
    acl("allow carl read,write --topic *")
    acl("deny carl read --topic secret")

    assert ["ALLOW", "ALLOW"] == [row[2] for row in acl("remove carl").rows]
    assert "no matching ALLOW ACL" in acl("remove carl", code=1).err
    assert "" == acl("remove carl --if-exists").out
    assert ["DENY"] == [row[2] for row in acl("remove carl --deny").rows]


@pytest.mark.parametrize(
    ("words", "cure"),
    [
        ("dora read", "no resource was specified"),
        ("dora reed --topic t", "did you mean read"),
        ("dora , --topic t", "not a valid operation"),
        ("dora write --group g", "the valid operations for a group"),
        ("dora read write --group g", "Remove it from the command"),
        ("dora read --topic shop.*", "--prefixed"),
        ("dora read --topic * --prefixed", "without --prefixed"),
        ("dora read --topic a,b", "repeat the option"),
        ("dora read --topic t --host localhost", "Host names are not supported"),
        ("dora read --topic t --host 10.0.0.0/33", "a network such as"),
        ("dora read --topic t --host 10.1.2.3/8", "use 10.0.0.0/8 for the entire network"),
        ("dora read --topic t --host ::ffff:10.0.0.0/104", "without ::ffff:"),
        ("dora\r read --topic t", "invisible"),
    ],
)
def test_an_acl_that_would_never_apply_is_refused(acl, words, cure):
    assert cure in acl(f"deny {words}", code=2).err


def test_a_denial_says_what_was_denied_and_how_to_allow_it(cli, acl):
    denied = cli("produce", "closed", *ANNE, stdin=b"a\n", code=1).err

    assert "you are not authorized to access the topic 'closed'" in denied
    assert "kbroker acl allow User:anne describe --cluster" in cli("user", "list", *ANNE, code=1).err


def test_allowing_a_consumer_only_its_topic_tells_of_the_group(acl, broker, on_cluster):
    broker.create_topic("news")

    assert "kbroker acl allow anne consume --group NAME" in acl("allow anne consume --topic news").err
    assert on_cluster == acl("allow anne consume --topic news --group zoe").err
    acl("remove anne --topic news --group zoe")


def test_a_user_who_may_only_list_groups_gets_the_list_without_their_lag(cli, acl, broker):
    topic, admin = broker.create_topic("lagging"), ("--sasl-user", "admin")
    cli("produce", topic, *admin, stdin=b"x\n")
    for group in ("lag-seen", "lag-hidden-1", "lag-hidden-2"):
        cli("group", "reset-offsets", group, "-t", topic, "--to", 0, "--execute", *admin)

    def listed():
        done = cli("group", "list", *ANNE)
        return {row[0]: row[4:6] for row in done.rows if row[0].startswith("lag-")}, done.err

    acl("allow anne describe --group lag-seen")
    assert ({"lag-seen": ["0", "-"]}, "") == listed()
    acl(f"allow anne describe --topic {topic}")
    assert [topic, "0.00", "-"] == cli("topic", "rates", topic, "--interval", 1, *ANNE).rows[0][:3]
    acl("allow anne describe --cluster")
    rows, err = listed()
    acl("remove anne describe --cluster")

    assert {"lag-seen": ["0", "1"], "lag-hidden-1": ["-", "-"], "lag-hidden-2": ["-", "-"]} == rows
    assert err.startswith(
        "members and lag of lag-hidden-1 and 1 other group are unknown: you are not authorized"
    )


def warnings_of(done):
    return [line.removeprefix("warning: ") for line in done.err.splitlines() if line.startswith("warning: ")]


def test_an_acl_for_a_mistyped_topic_or_prefix_is_stored_with_a_warning(acl, broker):
    broker.create_topic("store.invoices")

    mistyped = acl("allow * describe --topic store.invioces --topic store.invoices --group new")

    assert 3 == len(mistyped.rows)
    assert ["there is no topic 'store.invioces' yet: did you mean store.invoices?"] == warnings_of(mistyped)
    assert ["no topic begins with 'stroe.' yet: did you mean store.?"] == warnings_of(
        acl("deny * delete --topic stroe. --topic store. --prefixed")
    )
    assert "store.invioces" not in broker.topics()


def test_an_acl_for_receipts_gets_a_warning_only_if_their_topic_has_another_name(cli, acl, broker):
    topic = broker.create_topic("_resent.other")
    cli("produce", topic, "--sasl-user", "admin", stdin=b"a\n")
    cli("consume", topic, "--group", "my_jobs", "--stop-at-end", "--sasl-user", "admin")

    assert [] == warnings_of(acl("allow * describe --topic _resent.others"))
    assert [] == warnings_of(acl("allow * describe --topic _resent.my_jobs --prefixed"))
    [warning] = warnings_of(acl("allow * describe --topic _resent.my_jobs"))
    assert warning.startswith("the receipts of the group 'my_jobs' go to _resent.my_jobs-")


def test_an_acl_for_a_mistyped_user_is_stored_with_a_warning_each_time(cli, acl, tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    cli("user", "create", "dorothy", "--password-file", tmp_path / "password", "--sasl-user", "admin")

    assert [] == warnings_of(acl("allow dorothy consume --group g"))
    for _ in range(2):
        [warning] = warnings_of(acl("allow dorohty consume --group g"))
        assert warning.startswith("there is no SCRAM user 'dorohty'")
        assert warning.endswith("did you mean dorothy?")


def test_a_certificates_subject_is_compared_with_those_of_other_acls(acl):
    assert [] == warnings_of(acl("allow CN=erin,O=shop consume --group g"))
    assert [] == warnings_of(acl("allow CN=fred,O=shop consume --group g"))
    assert ["no other ACL refers to the user 'CN=eirn,O=shop': did you mean CN=erin,O=shop?"] == warnings_of(
        acl("allow CN=eirn,O=shop consume --group g")
    )


def test_an_administrator_is_not_warned_of_a_topic_that_it_may_not_see(cli, acl, broker):
    broker.create_topic("unseen")
    acl("allow anne alter --cluster")

    done = cli("acl", "allow", "*", "alter-configs", "--topic", "unseen", *ANNE)
    acl("remove anne alter --cluster")

    assert [] == warnings_of(done)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "produce {0}",
        "consume {0} -e",
        "topic create {0}-new",
        "topic describe {0}",
        "topic alter {0} -p 4",
        "topic alter {0} -c segment.ms=1h",
        "topic delete-records {0} --before end",
        "topic delete {0}",
        "config get topic {0}",
        "config set topic {0} segment.ms=1h",
        "group reset-offsets {0} --topic {0}:0 --to 0 --execute",
        "acl list",
        "client list",
        "quota list",
        "quota set --user {0} producer_byte_rate=1MB",
    ],
)
def test_the_grants_that_denials_propose_allow_the_command(
    cli, acl, as_administrator, broker, topic, tmp_path, line
):
    (file := tmp_path / "password").write_text(PASSWORD)
    broker.produce(topic, "a")
    cli("user", "create", topic, "--sasl-user", "admin", "--password-file", file)
    words = *line.format(topic).split(), "--sasl-user", topic
    grants = []

    while (done := cli(*words, stdin=b"a\n", code=None)).code:
        [grant] = re.findall(r"kbroker acl (allow .*?)` \(", done.err)
        assert grant not in grants, done.err
        assert grant.endswith(f" -b {broker.bootstrap_servers} --command-config ADMIN_FILE")
        grants.append(grant)
        as_administrator(["acl", *grant.split()])

    assert grants


def proposal_in(done):
    [proposal] = re.findall("`kbroker (.*?)`", done.err)
    return proposal.split()


def test_a_producer_that_may_not_create_its_missing_topic_is_told_to_have_it_created(
    cli, acl, as_administrator
):
    acl("allow anne produce --topic unborn")

    denied = cli("produce", "unborn", *ANNE, stdin=b"a\n", code=1)

    assert "the topic 'unborn' does not exist, and you are not authorized to create it" in denied.err
    assert ["topic", "create", "unborn"] == proposal_in(denied)[:3]
    as_administrator(proposal_in(denied))
    cli("produce", "unborn", *ANNE, stdin=b"a\n")
    acl("remove anne --topic unborn")


def test_a_producer_that_may_not_describe_a_topic_does_not_learn_whether_it_exists(cli, acl, topic):
    existing, missing = (cli("produce", name, *ANNE, stdin=b"a\n", code=1).err for name in (topic, "hidden"))

    assert existing.replace(topic, "hidden") == missing


@pytest.mark.parametrize("exists", [True, False])
def test_a_producer_that_may_not_describe_a_topic_causes_one_audited_denial(
    cli, monkeypatch, tmp_path, exists
):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    with Broker(config=OPTIONS | {"kbroker.audit.log": str(tmp_path / "audit")}) as audited:
        if exists:
            audited.create_topic("orders")
        cli("produce", "orders", *ANNE, "-b", audited.bootstrap_servers, stdin=b"a\n", code=1)

    assert 1 == (tmp_path / "audit").read_text().count('"audit": "denied"')


def test_a_denial_says_what_to_put_in_place_of_admin_file(cli, acl, topic):
    denied = cli("produce", topic, *ANNE, stdin=b"a\n", code=1)

    assert "replace ADMIN_FILE with their client properties file and run `kbroker acl allow" in denied.err


@pytest.mark.parametrize(
    "denial",
    [
        "anne write --topic {0}",
        "anne describe --topic {0}",
        "* all --topic {0} --prefixed",
        "anne write --topic *",
    ],
)
def test_a_grant_that_a_deny_overrides_shows_the_command_that_removes_the_deny(cli, acl, topic, denial):
    acl(f"deny {denial.format(topic)}")

    [removal] = re.findall("warning: .* `kbroker (.*?)`", acl(f"allow anne produce --topic {topic}").err)

    cli("produce", topic, *ANNE, stdin=b"a\n", code=1)
    cli(*shlex.split(removal))
    cli("produce", topic, *ANNE, stdin=b"a\n")
    acl(f"remove anne --topic {topic}")


@pytest.mark.parametrize(
    ("grant", "warns"),
    [
        ("erin write --topic t --host 192.0.2.7", True),
        ("erin write --topic t --host 198.51.100.7", False),
        ("erin write --topic t", False),
        ("erin write --topic t --prefixed --host 192.0.2.7", False),
        ("erin write --transactional-id t --host 192.0.2.7", False),
        ("erin read --topic t --host 192.0.2.7", False),
        ("fred write --topic t --host 192.0.2.7", False),
    ],
)
def test_only_a_deny_that_covers_the_whole_grant_causes_a_warning(acl, grant, warns):
    acl("deny erin write --topic t --host 192.0.2.0/24")

    assert warns == ("still denied" in acl(f"allow {grant}").err)
    acl(f"remove {grant}")
    acl("remove erin --deny")


def test_one_proposed_grant_covers_the_topic_and_the_group_of_a_consumer(cli, acl, as_administrator, topic):
    line = "consume", topic, "--group", topic, "-e", *ANNE

    as_administrator(proposal_in(cli(*line, code=1)))

    cli(*line)
    acl(f"remove anne --topic {topic} --group {topic}")


def test_doctor_names_the_permission_that_its_check_needs_on_the_chosen_topic(cli, acl, topic):
    acl(f"allow anne produce --topic {topic}")

    report = cli("doctor", "--topic", topic, *ANNE, code=1).out

    assert f"this check needs READ on the topic {topic}" in report
    acl(f"remove anne --topic {topic}")
