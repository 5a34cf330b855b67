"""The Host, Origin and Fetch Metadata checks, and the headers of every response."""

import pytest

from kbroker.web.guard import Guard, Offence, Response

OWN, PUBLIC = "kafka.test:8443", "https://public.test"
STATUSES = {Offence.HOST: 421, Offence.SITE: 403}


async def response_to(path="/", **headers):
    sent = []

    async def send(message):
        sent.append(message)

    guard = Guard(
        Response(200, "text/plain", b"page"),
        accepts_host=lambda name: name in ("kafka.test", "localhost"),
        refusal=lambda offence: Response(STATUSES[offence], "text/plain", b""),
        origin=PUBLIC,
    )
    listed = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    await guard({"path": path, "raw_path": path.encode(), "headers": listed}, None, send)
    return sent[0]["status"], dict(sent[0]["headers"])


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"host": "KAFKA.test:1"}, 200),
        ({}, 421),
        ({"host": "kafka.test.other.test"}, 421),
        ({"host": "other.test", "origin": PUBLIC}, 421),
        ({"host": OWN, "origin": PUBLIC}, 200),
        ({"host": OWN, "origin": f"https://{OWN}"}, 200),
        ({"host": "localhost:1", "origin": "http://localhost:1"}, 200),
        ({"host": "localhost:1", "origin": "http://localhost:10"}, 403),
        ({"host": OWN, "origin": f"http://{OWN}"}, 403),
        ({"host": OWN, "origin": "https://kafka.test"}, 403),
        ({"host": OWN, "origin": f"{PUBLIC}.other.test"}, 403),
        ({"host": OWN, "origin": ""}, 403),
        ({"host": OWN, "origin": "https://other.test", "sec_fetch_dest": "document"}, 403),
        ({"host": OWN, "sec_fetch_site": "same-origin", "sec_fetch_dest": "empty"}, 200),
        ({"host": OWN, "sec_fetch_site": "cross-site", "sec_fetch_dest": "document"}, 200),
        ({"host": OWN, "sec_fetch_site": "cross-site", "sec_fetch_dest": "iframe"}, 403),
        ({"host": OWN, "sec_fetch_site": "same-site", "sec_fetch_dest": "empty"}, 403),
        ({"host": OWN, "sec_fetch_site": "cross-site"}, 403),
        ({"host": OWN, "origin": PUBLIC, "sec_fetch_site": "cross-site"}, 403),
        ({"host": OWN, "origin": "https://other.test", "sec_fetch_site": "same-origin"}, 403),
        ({"host": OWN, "origin": "null", "sec_fetch_site": "same-origin"}, 403),
        ({"host": OWN, "origin": "http://localhost:8443"}, 403),
        ({"host": OWN, "origin": "https://other.test", "x_forwarded_host": "other.test"}, 403),
        ({"host": "other.test", "x_forwarded_host": OWN}, 421),
        ({"host": "other.test", "origin": "https://other.test", "sec_fetch_site": "same-origin"}, 421),
        ({"host": "other.test", "sec_fetch_site": "none", "sec_fetch_dest": "document"}, 421),
        ({"host": "[kafka.test"}, 421),
    ],
    ids=str,
)
@pytest.mark.parametrize("path", ["/topics", "/static/console.js"])
async def test_a_request_passes_only_with_a_known_host_and_from_the_own_site(path, headers, status):
    assert status == (await response_to(path, **headers))[0]


@pytest.mark.parametrize(
    ("path", "caching"),
    [("/topics", b"no-store"), ("/topics/static/x", b"no-store"), ("/static/console.js", b"no-cache")],
)
async def test_a_page_is_not_stored_not_framed_and_not_named_to_other_sites(path, caching):
    _, headers = await response_to(path, host=OWN)

    assert [caching, b"nosniff", b"same-origin"] == [
        headers[name] for name in (b"cache-control", b"x-content-type-options", b"referrer-policy")
    ]
    assert {b"default-src 'self'", b"form-action 'self'", b"frame-ancestors 'none'"} <= set(
        headers[b"content-security-policy"].split(b"; ")
    )
