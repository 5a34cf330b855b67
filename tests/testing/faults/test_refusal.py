"""Every API, in every version, has a place for an error."""

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.codec import decode, encode
from kbroker.protocol.messages import REQUESTS, RESPONSES
from kbroker.testing.faults.refusal import Refusal, errors_in
from kbroker.testing.faults.resources import Outline
from kbroker.testing.faults.rules import API_KEYS
from tests.support.random_messages import FIRST_WITH_ERROR, filled


@pytest.mark.slow
@pytest.mark.parametrize("api", API_KEYS)
def test_the_refusal_of_a_request_carries_its_error_in_every_version(api):
    request, response = REQUESTS[API_KEYS[api]], RESPONSES[API_KEYS[api]]
    for version in range(FIRST_WITH_ERROR.get(api, request.VALID[0]), request.VALID[1] + 1):
        for code in (ErrorCode.NOT_COORDINATOR, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
            outline = Outline(filled(request, version), version, lambda _: "name")
            refusal = Refusal(code, outline, lambda _: True)

            is_handled = refusal.cut_request()
            sent = b"".join(encode(refusal.response(None), version))

            assert ({code}, api in ("Metadata", "ShareAcknowledge")) == (
                set(errors_in(decode(response, version, sent))),
                is_handled,
            ), version
