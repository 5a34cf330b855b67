"""The client names causes, and the command line adds its flags."""

from __future__ import annotations

import re

from kbroker.cli.advice.fixes import FIXES, say
from kbroker.client.errors import Cause, ClientError
from tests.structure import SOURCE


def test_every_cause_has_a_fix():
    assert set(Cause) == set(FIXES)


def test_the_fix_follows_the_message_with_the_errors_detail():
    error = ClientError("there:1 does not offer {PLAIN}", Cause.MECHANISM_NOT_OFFERED, "{SCRAM}")

    assert "there:1 does not offer {PLAIN}. Set --sasl-mechanism (sasl.mechanism) to {SCRAM}" == say(error)


def test_the_client_names_no_flag():
    flags = {
        path.name: re.findall(r"(?<!-)--[a-z]+", path.read_text()) for path in SOURCE.glob("client/*.py")
    }

    assert "connection.py" in flags
    assert {} == {name: found for name, found in flags.items() if found}
