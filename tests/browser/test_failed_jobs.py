"""Dead letters on a group's page, and their jobs sent again from there or from a letter."""

import pytest
from playwright.sync_api import expect

from kbroker.testing import Broker, SchemaRegistry
from tests.support.console import PATIENT, commit, console
from tests.support.failed_jobs import FailedJobs
from tests.support.with_schemas import application, order

LIMITS = PATIENT | {"console.pages.selection:SCHEMA_SECONDS": 30, "client.schemas.registry:READ_SECONDS": 30}
MARKUP = '<img src=x id="injected">'


@pytest.fixture
def scene(open_page):
    with (
        Broker() as broker,
        SchemaRegistry(broker) as registry,
        application(broker.bootstrap_servers, registry.url) as app,
        console(broker.bootstrap_servers, "--schema-registry", registry.url, limits=LIMITS) as running,
        FailedJobs(broker, "jobs") as queue,
    ):
        page = open_page(running.link)
        yield page, queue, app
        page.close()  # before its console ends


def test_failed_jobs_are_decoded_previewed_and_sent_once_from_a_letter_and_from_their_group(scene):
    page, queue, app = scene
    app.send("jobs", order("Ann", "5"))
    queue.reject(1)
    queue.fail(b"second", b"third", key=b"k", headers={"tenant": "eu"})
    commit(queue.at.servers, MARKUP, "jobs", 0)
    failed = queue.contents()[0]

    page.goto("/topics/dlq.jobs/records/0/1")
    page.get_by_role("link", name="Send again").click()
    page.get_by_role("link", name="Choose other dead letters").click()
    expect(page.get_by_label("One record")).to_have_value("jobs:0:1")
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("button", name="Send 1 job").click()
    expect(page.get_by_text("Sent 1 job again.")).to_be_visible()
    expect(page.get_by_role("region", name="Dead letters")).to_contain_text('"customer":"Ann"')

    page.get_by_role("link", name="Send again").click()
    expect(page.get_by_text("will get these jobs too")).to_contain_text(MARKUP)
    assert 0 == page.locator("#injected").count()
    assert 0 == page.locator("main input:visible").count()
    page.get_by_role("link", name="Choose other dead letters").click()
    page.get_by_label("Cause").select_option("delivery limit reached")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_text("No job is left to send.")).to_be_visible()
    page.get_by_label("Cause").select_option("rejected by a worker")
    page.get_by_label("Failed from").fill("1h")
    page.get_by_role("button", name="Preview").click()
    rows = page.get_by_role("region", name="Preview").locator("tbody tr")
    expect(rows).to_have_text(["jobs 2 will be sent", "jobs 1 sent before"])
    page.get_by_role("button", name="Send 2 jobs").click()

    expect(page.get_by_text("Sent 2 jobs again.")).to_be_visible()
    assert [failed[1], failed[0], failed[2]] == queue.contents()[0][3:]
