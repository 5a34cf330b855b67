"""A pytest plug-in that keeps the bucket library away from the three clouds and from this machine's credentials.

In the tests' process and in each that it starts, the stores and token services are a closed port on loopback, and the keys
are dummies. A test that needs a store names its own. Containers and pods inherit no variables: their test must do that.
"""

from __future__ import annotations

import base64
import json
import os
import socket
import subprocess
from collections.abc import Mapping
from functools import wraps
from typing import Any

SECRET = base64.b64encode(b"dummy-secret").decode()
ACCOUNT = "dummy"  # of Azure
# The library reads every variable that begins with one of these.
PREFIXES = ("AWS_", "GOOGLE_", "GCE_", "AZURE_", "AZURITE_", "IDENTITY_", "SERVICE_ACCOUNT")
# An environment with this variable derives from the tests' own, so what a test has changed in it stays.
MARKER = "TESTS_REACH_NO_CLOUD"
_ACCOUNT_FIELDS = dict.fromkeys(("client_email", "private_key", "private_key_id"), "")
KEYS = {
    "AWS_ACCESS_KEY_ID": "dummy-id",
    "AWS_SECRET_ACCESS_KEY": SECRET,
    "AZURE_STORAGE_ACCOUNT_KEY": SECRET,
    "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(_ACCOUNT_FIELDS | {"disable_oauth": True}),
}


def endpoints(url: str) -> dict[str, str]:
    """Return the variables that make one server the store and the token service of each cloud."""
    address = url.partition("://")[2]
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_METADATA_ENDPOINT": url,
        "AWS_ENDPOINT_URL_STS": f"{url}/tokens",
        "GOOGLE_BASE_URL": url,
        "GCE_METADATA_HOST": address,
        "GCE_METADATA_IP": address,
        "AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT,
        "AZURE_STORAGE_ENDPOINT": f"{url}/{ACCOUNT}",
        "AZURE_AUTHORITY_HOST": f"{url}/tokens",
        "IDENTITY_ENDPOINT": f"{url}/metadata/identity/oauth2/token",
    }


def with_users_credentials() -> dict[str, str]:
    """Return the environment with the clouds' variables as the user set them, for a cluster that the user has named."""
    return {name: value for name, value in os.environ.items() if not name.startswith(PREFIXES)} | _USERS


def _add_to_new_environments(variables: dict[str, str]) -> None:
    """Give the variables also to a process whose environment a test has built from nothing."""
    start = subprocess.Popen.__init__

    @wraps(start)
    def start_with_variables(*arguments: Any, env: Mapping[str, str] | None = None, **options: Any) -> None:
        given = os.environ if env is None else env
        start(*arguments, env=env if MARKER in given else variables | dict(given), **options)

    subprocess.Popen.__init__ = start_with_variables


def _hold_closed_port() -> int:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        os.dup(held.fileno())  # keeps the port from other programs until this process ends
        return held.getsockname()[1]


# This happens at the import, since modules of the tests copy the environment before pytest calls any hook.
_USERS = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(PREFIXES)}
_DEFAULTS = endpoints(f"http://127.0.0.1:{_hold_closed_port()}") | KEYS | {MARKER: "yes"}
os.environ.update(_DEFAULTS)
_add_to_new_environments(_DEFAULTS)
