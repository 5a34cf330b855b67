"""The ACLs that apply to a user, the commands that grant a missing permission, and the end of a login."""

import html
import re
import shlex

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.console.app import PAGES
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, deny, set_acls
from tests.support.console import Visitor, console, hidden_fields
from tests.support.failed_jobs import FailedJobs
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import assignment, commit, committed, join
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
OFFSETS = {("orders", 0): 0, ("payroll", 0): 0}


class Secured:
    """A broker whose plain listener may do everything, and a console on its listener for logins."""

    def __init__(self, broker, admin, link):
        self.broker, self.admin, self.link = broker, admin, link

    def run(self, *words, stdin=None):
        result = CliRunner().invoke(main, [*words, "-b", self.broker.bootstrap_servers], input=stdin)
        assert 0 == result.exit_code, result.stderr
        return result.stdout

    def logged_in(self, user, *acls):
        set_acls(self.admin, *acls)
        visitor = Visitor.with_link(self.link)
        visitor.follow(visitor.post("/login", user=user, password=PASSWORD))
        return visitor


@pytest.fixture(scope="module")
def audit_log(tmp_path_factory):
    return tmp_path_factory.mktemp("audit") / "audit.log"


@pytest.fixture(scope="module")
def secured(audit_log):
    [port] = free_ports(1)
    options = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "super.users": "User:ANONYMOUS",
        "connection.failed.authentication.delay.ms": 0,
        "kbroker.audit.log": str(audit_log),
    }
    with (
        Broker(AUTHORIZER | options) as broker,
        RawClient(address_of(broker.bootstrap_servers)) as admin,
        console(f"127.0.0.1:{port}") as running,
    ):
        made = Secured(broker, admin, running.link)
        for user in "anne", "leaver":
            made.run("user", "create", user, stdin=PASSWORD)
        for topic in "orders", "payroll":
            broker.produce(broker.create_topic(topic), b"x")
        assert 0 == commit(admin, "ledger", OFFSETS)
        yield made


def grant_in(page):
    """Return the `acl allow` command of a page, without its connection options."""
    return re.search(r"kbroker (acl allow .*?) -b ", page.text)[1]


def acls_in(page):
    rows = re.findall(r"<tr>\s*<td.*?</tr>", page.body.decode().replace("<wbr>", ""), re.S)
    return [html.unescape(re.sub(r"<[^>]*>", " ", row)).split()[:5] for row in rows]


def test_the_acls_of_a_user_or_a_topic_are_those_of_the_command_line(secured):
    anne = secured.logged_in(
        "anne",
        allow("DESCRIBE", "CLUSTER"),
        allow("READ", "TOPIC", "pay", prefixed=True),
        allow("DESCRIBE_CONFIGS", "TOPIC", "payroll", user="annette"),
        deny("ALL", "TOPIC", "payments", user="*"),
    )

    own = anne.get("/acls?user=User%3Aanne")

    assert b'href="/acls?user=User%3Aanne"' in anne.get("/users").body
    assert [
        ["User:*", "deny", "all", "topic", "payments"],
        ["User:anne", "allow", "read", "topic", "pay"],
        ["User:anne", "allow", "describe", "cluster", "kafka-cluster"],
    ] == acls_in(own)
    assert 3 == len(secured.run("acl", "list", "anne").splitlines())
    assert "super.users have every permission" in own.text
    assert ["pay", "payroll"] == sorted(row[4] for row in acls_in(anne.get("/acls", topic="payroll")))
    assert ["pay"] == [row[4] for row in acls_in(anne.get("/acls", user="anne", topic="payroll"))]
    assert ["User:annette"] == [row[0] for row in acls_in(anne.get("/acls", q="describe-configs"))]


def readers_in(page):
    rows = re.findall(r'<tr class="reader">.*?</tr>', page.body.decode().replace("<wbr>", ""), re.S)
    cells = (re.findall(r"<td.*?>(.*?)</td>", row) for row in rows)
    return [[html.unescape(re.sub(r"<[^>]*>", "", cell)) for cell in row] for row in cells]


def test_a_topics_access_tab_says_who_may_read_it_as_far_as_the_user_may_see(secured):
    acls = [
        allow("DESCRIBE", "CLUSTER"),
        allow("READ", "TOPIC", "pay", user="*", prefixed=True),
        deny("READ", "TOPIC", "payroll", user="<b>eve</b>"),
    ]
    everybody = "ALLOW READ on prefix pay for User:*"
    eve = ["User:<b>eve</b>", "*", "no", f"DENY READ on payroll overrides {everybody}"]
    others = ["all other users", "*", "yes", everybody]
    anne = secured.logged_in("anne", *acls)

    assert b'href="/acls?topic=payroll">Access' in anne.get("/topics/payroll/partitions").body
    page = anne.get("/acls", topic="payroll")
    assert [[*eve[:3], f"{eve[3]} (this does not apply to a super user)"], others] == readers_in(page)
    assert "Super users may read too, and are not listed" in page.text

    anne = secured.logged_in("anne", *acls, allow("DESCRIBE_CONFIGS", "CLUSTER"))

    page = anne.get("/acls", topic="payroll")
    assert [["User:ANONYMOUS", "*", "yes", "super user"], eve, others] == readers_in(page)
    assert "are not listed" not in page.text
    assert [eve] == readers_in(anne.get("/acls", topic="payroll", user="<b>eve</b>"))
    assert [] == readers_in(anne.get("/acls", group="payroll"))


@pytest.mark.parametrize("path", [row.path for row in PAGES if not row.path.startswith(("/log", "/schema"))])
def test_the_commands_that_a_forbidden_page_proposes_open_it(secured, path):
    anne = secured.logged_in("anne")
    name = {"groups": "ledger", "brokers": "0"}.get(path.split("/")[1], "orders")
    address, granted = f"{path.format(name=name, partition=0, offset=0, reset='1')}?config=retention.ms", []

    while (page := anne.get(address)).status == 403:
        grant = grant_in(page)
        assert grant not in granted
        assert not re.search("USER|OPERATION|NAME", grant)
        granted.append(grant)
        secured.run(*shlex.split(grant))

    assert len(granted) <= 2


@pytest.mark.parametrize(
    "path, fields, expected",
    [
        ("/new-topic", {"topic": "fresh"}, "create describe --topic fresh"),
        ("/topics/orders/produce", {"value": "x"}, "produce --topic orders"),
        ("/topics/orders/records/0/0/resend", {"topic": "payroll"}, "produce --topic payroll"),
        ("/topics/orders/add-partitions", {"confirmed": 1}, "alter --topic orders"),
    ],
)
def test_a_forbidden_change_proposes_the_permission_for_its_target(secured, path, fields, expected):
    anne = secured.logged_in("anne", allow("READ", "TOPIC", "orders"), allow("DESCRIBE", "TOPIC", "payroll"))

    page = anne.submit(path, **fields)

    assert (403, f"acl allow User:anne {expected}") == (page.status, grant_in(page))
    assert "may have been made" not in page.text


def test_the_proposed_command_has_a_place_for_the_login_of_an_administrator(secured, tmp_path):
    anne, properties = secured.logged_in("anne"), tmp_path / "admin.properties"
    set_acls(secured.admin, allow("ALTER", "CLUSTER", user="keeper"))
    secured.run("user", "create", "keeper", stdin=PASSWORD)
    properties.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
        f"sasl.username=keeper\nsasl.password={PASSWORD}\n"
    )

    shown = re.search(r"replace ADMIN_FILE .* run kbroker (.*? ADMIN_FILE)", anne.get("/acls").text)[1]
    result = CliRunner().invoke(main, shlex.split(shown.replace("ADMIN_FILE", str(properties))))

    assert (0, 200) == (result.exit_code, anne.get("/acls").status), result.stderr


def test_a_reset_with_an_unreadable_topic_is_not_offered_and_changes_nothing(secured):
    rights = (
        allow("READ", "GROUP", "ledger"),
        allow("READ", "TOPIC", "orders"),
        allow("DESCRIBE", "TOPIC", "payroll"),
    )
    anne, path = (
        secured.logged_in("anne", *rights, allow("READ", "TOPIC", "payroll")),
        "/groups/ledger/reset?to=end",
    )
    earlier = anne.get(path)
    set_acls(secured.admin, *rights)

    for page in anne.get(path), anne.post(path, **hidden_fields(earlier), confirmed=1):
        assert "acl allow User:anne read --topic payroll --group ledger" == grant_in(page)
        assert b'name="confirmed"' not in page.body

    assert OFFSETS == committed(secured.admin, "ledger")


def test_a_running_group_is_reset_with_the_rights_of_the_visitor(secured):
    assert 0 == join(secured.admin, "busy", assignment("orders", 1)).commit("orders", 0)
    rights = allow("READ", "TOPIC", "orders"), allow("DESCRIBE", "GROUP", "busy")
    anne, path = (
        secured.logged_in("anne", *rights, allow("READ", "GROUP", "busy")),
        "/groups/busy/reset?to=end",
    )
    preview = anne.get(path)
    assert "within 30 seconds is removed" in preview.text
    set_acls(secured.admin, *rights)

    assert [403, 403] == [
        anne.get(path).status,
        anne.post(path, **hidden_fields(preview), confirmed=1).status,
    ]


def test_a_deleted_user_changes_nothing_more(secured):
    topic = secured.broker.create_topic("kept")
    leaver = secured.logged_in("leaver", allow("ALL", "TOPIC", topic, user="leaver"))
    question = leaver.get(f"/topics/{topic}/delete")
    secured.run("user", "delete", "leaver", "--yes")
    set_acls(secured.admin, allow("ALL", "TOPIC", topic, user="leaver"))

    response = leaver.post(f"/topics/{topic}/delete", **hidden_fields(question), confirmed=1)

    assert (True, True) == (
        response.headers["location"].startswith("/login"),
        topic in secured.broker.topics(),
    )


def test_a_new_login_ends_the_one_that_it_replaces_and_a_failed_one_does_not(secured):
    anne = secured.logged_in("anne")
    anne.post("/login", user="anne", password="wrong")
    assert 200 == anne.get("/topics").status
    replaced = dict(anne.cookies)

    anne.follow(anne.post("/login", user="anne", password=PASSWORD))

    anne.cookies = replaced
    assert anne.get("/topics").headers["location"].startswith("/login")


def test_the_acls_page_proposes_no_grant_for_a_super_user(secured):
    def proposes(**query):
        text = anne.get("/acls", **query).text
        return "acl allow" in text, "This user is a super user" in text, "may be a super user" in text

    anne = secured.logged_in("anne", allow("DESCRIBE", "CLUSTER"))
    assert (True, False, True) == proposes(user="ANONYMOUS")

    anne = secured.logged_in("anne", allow("DESCRIBE", "CLUSTER"), allow("DESCRIBE_CONFIGS", "CLUSTER"))

    assert (False, True, False) == proposes(user="ANONYMOUS")
    assert (True, False, False) == proposes(user="leaver")
    assert (False, False, False) == proposes(user="anne", q="hides her ACLs")


def test_a_forbidden_page_says_how_to_find_the_denial_that_overrides_a_grant(secured):
    anne = secured.logged_in("anne", allow("READ", "TOPIC", "orders"), deny("ALL", "TOPIC", "orders"))

    page = anne.get("/topics/orders")

    assert "You are not authorized to access the topic 'orders'" in page.text
    assert "DENY" in secured.run(*re.search(r"kbroker (acl list \S+) -b", page.text)[1].split()).upper()
    remove = re.search(r"remove it with kbroker (acl \w+ --deny)", page.text)[1]
    secured.run(*remove.split(), "anne", "all", "--topic", "orders", "--yes")
    assert 200 == anne.get("/topics/orders").status


def test_an_open_list_of_topics_is_denied_the_sizes_once_and_shows_them_after_a_grant(secured, audit_log):
    anne, rights = secured.logged_in("anne"), allow("DESCRIBE", "TOPIC", "orders")
    set_acls(secured.admin, rights)
    before = len(audit_log.read_text())

    assert not any(re.search(r"\d B\b", anne.get("/topics").text) for _ in range(3))
    anne.get("/users")  # this denial follows the others in the audit log

    log = eventually(lambda: audit_log.read_text()[before:], such_that=lambda text: "Scram" in text)
    assert log.count("DescribeLogDirs") <= 1
    set_acls(secured.admin, rights, allow("DESCRIBE", "CLUSTER"))
    assert re.search(r"\d B\b", anne.get("/topics").text)


def test_the_overview_names_a_share_group_whose_dead_letters_the_user_may_not_read(secured):
    with FailedJobs(secured.broker, "jobs") as queue:
        queue.fail(b"a")
        anne = secured.logged_in("anne", allow("DESCRIBE", "GROUP", "jobs"), allow("DESCRIBE", "TOPIC", "*"))

        text = anne.get("/").text

    assert "The dead letters of 1 share group have not been checked: jobs" in text
    assert "none needs attention" not in text
