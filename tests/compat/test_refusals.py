"""What is not here yet: clients that ask for it are told so by name, soon, and do not ask for ever."""

from __future__ import annotations

from tests.compat.driver import Client
from tests.compat.group import Member, until
from tests.compat.scenario import each_client
from tests.support.peers import Peer

UNSUPPORTED_VERSION = 35
CONSUMER_GROUP_HEARTBEAT = 68


@each_client("new groups")
def test_a_member_by_the_new_protocol_fails_at_once(
    client: Client, helper: Client, peer: Peer, topic: str
) -> None:
    helper.create(peer.plain, topic)
    mark = peer.proxy.mark()

    member = Member(client, peer.recorded, topic, topic, protocol="consumer")
    until("it fails", member.failed, True)

    assert UNSUPPORTED_VERSION == (member.error and member.error.code)
    asked = [request for request in peer.proxy.since(mark) if request.api_key == CONSUMER_GROUP_HEARTBEAT]
    assert 1 == len(asked)
