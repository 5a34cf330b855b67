"""Logins with different ACLs, and the overview of a cluster that loses brokers."""

import time

import pytest
from confluent_kafka import Producer
from playwright.sync_api import expect

from kbroker.testing import Cluster, ExternalBroker
from tests.support.acls import AUTHORIZER, JAAS, PASSWORD, allow, set_acls
from tests.support.console import LIMIT_S, commit, console
from tests.support.peers import Certificates, free_ports, make_peer
from tests.support.raw_client import RawClient


@pytest.fixture
def guarded(peer_kind, tmp_path):
    """A broker whose plain listener may do everything, and the address of its listener for anne and bob."""
    options = AUTHORIZER | {
        "super.users": "User:ANONYMOUS",
        "listener.name.login.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": JAAS,
    }
    peer = make_peer(peer_kind, tmp_path, Certificates.make(tmp_path), options)
    servers = peer.add_listener("LOGIN", "SASL_PLAINTEXT")
    try:
        peer.start()
        yield peer, servers
    finally:
        peer.close()


def test_two_users_see_only_what_their_acls_allow(open_page, guarded, peer_kind):
    (peer, servers), [port] = guarded, free_ports(1)
    with ExternalBroker(peer.plain.servers) as broker, RawClient(("127.0.0.1", peer.port)) as admin:
        for name in ("annes", "bobs"):
            broker.create_topic(name)
            commit(peer.plain.servers, name, name, 0)
        producer = Producer({"bootstrap.servers": peer.plain.servers})
        producer.produce("bobs", b"not even for bob", timestamp=int(1000 * (time.time() - 120)))
        assert 0 == producer.flush(LIMIT_S)
        set_acls(
            admin,
            allow("READ", "TOPIC", "annes"),
            allow("WRITE", "TOPIC", "annes"),
            allow("DESCRIBE", "CLUSTER"),
            allow("DESCRIBE", "GROUP", "annes"),
            allow("DESCRIBE", "GROUP", "bobs", user="bob"),
            allow("DESCRIBE", "TOPIC", "bobs", user="bob"),
        )
    url = f"http://localhost:{port}"
    with console(servers, "--port", str(port), "--behind-proxy", "--url", url):
        anne, bob = open_page(f"{url}/topics"), open_page(f"{url}/topics")
        for page, name in ((anne, "anne"), (bob, "bob")):
            page.get_by_label("Name").fill(name)
            page.get_by_label("Password").fill(PASSWORD)
            page.keyboard.press("Enter")
            expect(page.locator("td.name")).to_have_text([f"{name}s"])

        anne.goto("/topics/annes/produce")
        anne.get_by_role("textbox", name="Value", exact=True).fill("for anne alone")
        anne.get_by_role("button", name="Send the record").click()
        expect(anne.locator(".value")).to_have_text("for anne alone")
        for path in ("/topics/annes/delete", "/topics/annes/empty"):
            assert 403 == anne.goto(path).status
            expect(anne.locator(".command").first).to_contain_text(
                "kbroker acl allow User:anne delete --topic annes -b "
            )
        anne.goto("/acls")
        anne.get_by_label("User").fill("anne")
        anne.get_by_label("Topic", exact=True).fill("annes")
        anne.get_by_role("button", name="Filter").click()
        expect(anne.locator("tr:not(.reader) td:nth-child(3)")).to_have_text(["read", "write"])
        expect(anne.locator(".reader td:nth-child(3)")).to_have_text(["yes"])
        anne.goto("/acls?q=bob")
        expect(anne.locator("tbody td:nth-child(4)")).to_have_text(["topic", "group"])
        anne.get_by_role("link", name="Resource type").click()
        expect(anne.locator("tbody td:nth-child(4)")).to_have_text(["group", "topic"])

        for page, name in ((anne, "anne"), (bob, "bob")):
            assert [200, 200] == [page.goto(path).status for path in ("/", f"/groups/{name}s")]
        expect(bob.locator(".reason")).to_contain_text("you are not allowed to read the topic")
        bob.goto("/")
        expect(bob.locator(".named-groups")).to_contain_text("you are not authorized to read the topic")
        bob.goto("/groups")
        expect(bob.locator("td:first-child a")).to_have_text(["bobs"])
        for path in (
            "/topics/annes",
            "/topics/annes/records/0/0",
            "/topics/annes/download",
            "/topics/annes/groups",
            "/topics/annes/empty",
            "/groups/annes",
            "/acls",
            "/users",
        ):
            assert 403 == bob.goto(path).status
            assert "for anne alone" not in bob.content()
        if peer_kind != "kafka":  # Kafka has no request that lists clients
            assert 403 == bob.goto("/clients").status
            assert "for anne alone" not in bob.content()
            expect(bob.locator(".command").first).to_contain_text(
                "kbroker acl allow User:bob describe --cluster -b "
            )
        bob.get_by_role("button", name="Log out").click()
        expect(bob.get_by_role("heading")).to_have_text("Log in")


def test_an_open_page_stops_updating_when_the_browser_has_another_login(open_page, guarded):
    peer, servers = guarded
    with ExternalBroker(peer.plain.servers) as broker, RawClient(("127.0.0.1", peer.port)) as admin:
        for name in ("annes", "bobs"):
            broker.create_topic(name)
        set_acls(admin, allow("READ", "TOPIC", "*"), allow("READ", "TOPIC", "bobs", user="bob"))
    with console(
        servers, "--sasl-user", "anne", "--sasl-mechanism", "PLAIN", KBROKER_PASSWORD=PASSWORD
    ) as running:
        annes = open_page(running.link)
        annes.goto("/topics")
        bobs, other = annes.context.new_page(), annes.context.new_page()
        bobs.goto("/login?next=/topics")
        bobs.get_by_label("Name").fill("bob")
        bobs.get_by_label("Password").fill(PASSWORD)
        bobs.keyboard.press("Enter")
        expect(annes.locator("#stale")).to_contain_text("the login that opened it has ended")

        other.goto("/topics")
        other.get_by_role("button", name="Log out").click()
        other.get_by_role("button", name="Continue as anne").click()
        expect(other.locator(".who strong")).to_have_text("anne")

        expect(bobs.locator("#stale")).to_contain_text("Reload it to log in again")
        expect(bobs.locator("td.name")).to_have_text(["bobs"])
        # The browser has anne's session again. Her first page must stay stopped while a new page refreshes twice.
        for _ in range(2):
            other.wait_for_event("requestfinished", lambda sent: sent.resource_type == "fetch")
        expect(annes.locator("#stale")).to_be_visible()


def test_the_overview_follows_a_cluster_that_loses_its_bootstrap_broker(open_page, peer_kind):
    if peer_kind == "kafka":
        pytest.skip("needs a cluster of kbroker")
    with Cluster(3) as cluster, console(cluster[0].bootstrap_servers) as running:
        cluster.create_topic("orders", 3)
        page = open_page(running.link)
        brokers = page.get_by_role("region", name="Brokers")
        expect(brokers.locator("td:last-child")).to_have_text(["yes"] * 3)

        cluster.stop(0)

        expect(page.locator(".badge.big")).to_have_text("Degraded")
        expect(brokers.locator("td:last-child")).to_have_text(
            ["–", *["no the voters would have no majority"] * 2]
        )
        expect(page.get_by_role("region", name="Unhealthy partitions")).to_contain_text("orders-2")

        cluster.kill(1, 2)

        expect(page.get_by_text("This page is not up to date")).to_be_visible()
