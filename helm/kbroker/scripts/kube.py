"""Requests to the Kubernetes API with the pod's token, and the error that ends each of the chart's scripts."""

import http.client
import json
import os
import ssl
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

ACCOUNT = Path("/mnt/account")
API_TIMEOUT_S = 20


class Failure(Exception):
    """The script cannot go on. The text names cause and cure."""


class NotFound(Failure):
    """The API has no such object."""


def own(path: str) -> str:
    """Return the path of an object in the pod's namespace."""
    return f"namespaces/{os.environ['POD_NAMESPACE']}/{path}"


def find(path: str) -> Any:
    """Return an object, or None if it does not exist."""
    try:
        return request(path)
    except NotFound:
        return None


def request(path: str, method: str = "GET", body: Any = None) -> Any:
    """Send one request; a relative path is one of the core API. The body of a PATCH is a JSON merge patch."""
    # Python's default context is strict since 3.13, and refuses the authorities of older clusters.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ACCOUNT / "ca.crt")
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    connection = http.client.HTTPSConnection(host, port, timeout=API_TIMEOUT_S, context=context)
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    try:
        connection.request(method, urljoin("/api/v1/", path), body and json.dumps(body), headers)
        response = connection.getresponse()
        if response.status in (http.HTTPStatus.OK, http.HTTPStatus.CREATED):
            return json.load(response)
        raise (NotFound if response.status == http.HTTPStatus.NOT_FOUND else Failure)(
            f"the Kubernetes API returned {response.status} {response.reason} for {path} "
            f"({_message(response.read())}). Check that the object exists and that the service account has "
            "permission to access it (rbac.create)"
        )
    except (OSError, http.client.HTTPException) as error:
        raise Failure(
            f"the Kubernetes API at {host}:{port} is not responding ({error}). Allow egress from the pod to "
            "this address"
        ) from None
    finally:
        connection.close()


def _message(status: bytes) -> str:
    try:
        return str(json.loads(status)["message"])
    except (ValueError, KeyError, TypeError):
        return "no reason given"
