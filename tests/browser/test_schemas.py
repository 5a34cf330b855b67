"""Avro and Protobuf of confluent-kafka's serializers, as a person finds, edits and traces them to their schemas."""

from playwright.sync_api import expect

from kbroker.testing import SchemaRegistry
from tests.support.console import PATIENT, console
from tests.support.with_schemas import NOTE, application, log, order, order_schema

LIMITS = PATIENT | {"console.pages.selection:SCHEMA_SECONDS": 30, "client.schemas.registry:READ_SECONDS": 30}


def test_a_record_is_found_by_a_field_edited_as_json_and_leads_to_its_schema(open_page, peer, broker, topic):
    servers, logs = peer.plain.servers, broker.create_topic(f"{topic}-logs")
    with (
        SchemaRegistry(servers) as registry,
        application(servers, registry.url) as app,
        console(servers, "--schema-registry", registry.url, limits=LIMITS) as running,
    ):
        app.send(topic, order("Ann", "5"), key="k1")
        app.send(topic, order("Zoë", "120.5", "PAID"), key="k2", schema=order_schema(NOTE))
        page = open_page(running.link)
        page.goto(f"/topics/{logs}?live=1")
        app.send(logs, log("Köln"), in_header=True)
        expect(page.locator(".value")).to_contain_text('"time_unix_nano":7')

        page.goto(f"/topics/{topic}")
        page.get_by_label("Search by").select_option("JMESPath")
        page.get_by_role("searchbox").fill("value.total > `100`")
        page.keyboard.press("Enter")
        expect(page.locator(".key")).to_contain_text(['avro "k2"'])
        expect(page.locator(".offset")).to_have_text(["1"])
        page.locator("summary").click()
        page.get_by_role("link", name="Edit and send").click()
        value = page.locator("textarea[name=value]")
        value.fill(value.input_value().replace("120.50", "99.99"))
        page.get_by_role("button", name="Send the record").click()
        expect(page.locator(".value").first).to_contain_text('"total":99.99')
        assert order("Zoë", "99.99", "PAID") | {"note": None} == app.read(topic, broker.records(topic)[-1])

        page.locator("summary").first.click()
        page.get_by_role("link", name="Schema of the value").first.click()
        page.get_by_role("link", name=f"{topic}-value").click()
        page.get_by_role("link", name="Difference").click()
        expect(page.locator("ins")).to_contain_text(['"name": "note"'])
        page.get_by_label("To version").select_option("1")
        expect(page.get_by_text("No difference")).to_be_visible()
        page.close()  # before its console ends
