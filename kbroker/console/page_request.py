"""The input of one request: its URL, its fields and its cookies, read within the console's limits."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode

from starlette.requests import Request
from starlette.responses import Response

from kbroker.client.errors import ClientError

# The maximum size of a URL-encoded form body. Larger records must be produced with the command line.
FORM_BYTES_MAX = 4 << 20
# A lower limit for login forms, because anyone can send them without authenticating, on many connections at once.
LOGIN_BYTES_MAX = 64 << 10
FORM_FIELDS_MAX = 100
NAME_BYTES_MAX = 32_767  # the maximum length of a string in the Kafka protocol
ROWS = 100  # rows per page in a paginated list
INT32_MAX, INT64_MAX = (1 << 31) - 1, (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Rows:
    """One page of a long list."""

    items: list[Any]
    number: int
    pages: int
    total: int


class PageRequest:
    """The part of `Page` that needs neither a visitor nor the brokers."""

    def __init__(self, request: Request, *, is_https: bool) -> None:
        self.request, self._is_https = request, is_https
        self.is_post = request.method == "POST"
        # The query parameters, until `read_form` replaces them.
        self.fields: Mapping[str, str] = request.query_params

    async def read_form(self, *, is_login: bool) -> None:
        """Parse the URL-encoded request body into `fields`, enforcing the size limits."""
        body = bytearray()
        async for chunk in self.request.stream():
            body += chunk
            if is_login and len(body) > LOGIN_BYTES_MAX:
                raise ClientError(
                    f"a login request cannot exceed {LOGIN_BYTES_MAX >> 10} KiB. Use the form at /login"
                )
            if len(body) > FORM_BYTES_MAX:
                raise ClientError(
                    f"a form cannot exceed {FORM_BYTES_MAX >> 20} MiB. For larger records, use `kbroker "
                    "produce TOPIC FILE`"
                )
        try:
            pairs = parse_qsl(body.decode(), True, errors="strict", max_num_fields=FORM_FIELDS_MAX)
        except ValueError:
            raise ClientError("the form cannot be read. Send it from the console's own page") from None
        self.fields = {name: value.replace("\r\n", "\n") for name, value in pairs}

    @property
    def name(self) -> str:
        """The topic, group or subject name in the URL."""
        return _fitting(self._name)

    @property
    def _name(self) -> str:
        name = unquote(self.request.path_params["name"])
        return self.request.query_params.get("name", name) if name == "-" else name

    def text(self, field: str) -> str:
        """Return a field with surrounding whitespace removed, or "" if it is missing.

        Raises ClientError if it is too long.
        """
        return _fitting(self.fields.get(field, "").strip())

    def integer(self, field: str, least: int, most: int) -> int | None:
        """Return an integer field, or None if it is empty. Raises ClientError unless it is from `least` to `most`."""
        text = self.text(field)
        if not text:
            return None
        try:
            if least <= int(text) <= most:
                return int(text)
        except ValueError:
            pass
        raise ClientError(f"the field {field} must be a whole number from {least} to {most:,}, not {text!r}")

    def rows(self, items: list[Any], parameter: str = "page") -> Rows:
        """Return one page of `items`. The query parameter named `parameter` holds the page number."""
        pages = max(1, -(-len(items) // ROWS))
        number = min(self.integer(parameter, 1, INT32_MAX) or 1, pages)
        return Rows(items[(number - 1) * ROWS : number * ROWS], number, pages, len(items))

    def here(self, **changes: object) -> str:
        """Return the current URL with `changes` applied to its query parameters. A value of None removes a parameter."""
        query = {**self.request.query_params, "token": None, **changes}
        kept = {
            key: value for key, value in query.items() if value is not None and (value != "" or key == "name")
        }
        # A URL that starts with two slashes would point to another host.
        path = "/" + self.request.scope["path"].lstrip("/\\")
        return f"{path}?{urlencode(kept)}" if kept else path

    def set_cookie(self, response: Response, kind: str, value: str) -> None:
        """Set one of the console's cookies. An empty value deletes it."""
        response.set_cookie(
            self._cookie_name(kind),
            value,
            max_age=None if value else 0,
            httponly=True,
            # With "strict", following a link from another site would always show the login page.
            samesite="lax",
            secure=self._is_https,
        )

    def cookie(self, kind: str) -> str:
        return self.request.cookies.get(self._cookie_name(kind), "")

    def _cookie_name(self, kind: str) -> str:
        """Return a cookie name that includes the port, because browsers share cookies between all ports of a host."""
        port = self.request.headers.get("host", "").rpartition(":")[2]
        return f"kbroker-{kind}-{port}" if port.isascii() and port.isdigit() else f"kbroker-{kind}"


def _fitting(text: str) -> str:
    if len(text.encode()) > NAME_BYTES_MAX:
        raise ClientError(f"'{text[:20]}...' is longer than {NAME_BYTES_MAX:,} bytes, Kafka's limit")
    return text
