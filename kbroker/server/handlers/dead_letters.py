"""DescribeDeadLetters: a share group's dead-letter topic, and the letters that this broker cannot write."""

from __future__ import annotations

from kbroker.cooperative import Work
from kbroker.protocol.messages.own import (
    DescribeDeadLettersRequest,
    DescribeDeadLettersResponse,
    WaitingLetters,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.services import Services

# The characters of a message. Its parts may be a client's text.
MESSAGE_MAX = 1000
HIDDEN = "viewing the details requires DESCRIBE on the dead-letter topic"


def handle_describe_dead_letters(
    services: Services, call: Call, request: DescribeDeadLettersRequest
) -> Work[DescribeDeadLettersResponse]:
    """DescribeDeadLetters: v0.

    Any broker answers, for the partitions that it leads. Partitions of topics that the client may not describe are left
    out. If that is the dead-letter topic, its name is empty and the messages have only the reason.
    """
    name = services.groups.config_of(request.group_id).dead_letter_topic
    is_shown = bool(name) and call.shows(Resource.TOPIC, name)
    response = DescribeDeadLettersResponse(topic=name if is_shown else "")
    for each in services.shares.waiting_letters(request.group_id):
        if each is not None and call.shows(Resource.TOPIC, each.topic):
            response.waiting.append(
                WaitingLetters(
                    topic=each.topic,
                    partition=each.key.partition,
                    first_offset=each.first_offset,
                    records=each.records,
                    reason=each.reason,
                    message=each.message[:MESSAGE_MAX] if is_shown else f"{each.reason}: {HIDDEN}",
                )
            )
        yield 1
    return response
