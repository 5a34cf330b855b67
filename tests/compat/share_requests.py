"""The smallest request of each API of share groups, for the test of every version. The group has the topic's name."""

from kbroker.protocol.messages.share_fetch import ShareAcknowledgeRequest
from kbroker.protocol.messages.share_groups import ShareGroupDescribeRequest
from tests.support import raw_share
from tests.support.raw_client import error_codes
from tests.support.routing import find
from tests.support.waiting import eventually

MEMBER = "AAAAAAAAAAAAAAAAAAAAAQ"


def _asked(at, request, version):
    eventually(lambda: at.ask(request, version), such_that=lambda response: not any(error_codes(response)))


def _named(at):
    find(at, at.name)
    return at.name


def _with_offset(at):
    _asked(at, raw_share.alter_offsets_request(_named(at), at.name, 0), 0)
    return at.name


def _fetch(version, at):
    return raw_share.fetch_request(_with_offset(at), MEMBER, 0, raw_share.acknowledging(at.id))


def _acknowledge(version, at):
    _asked(at, _fetch(version, at), version)
    return ShareAcknowledgeRequest(group_id=at.name, member_id=MEMBER, share_session_epoch=-1)


REQUESTS = {
    76: lambda version, at: raw_share.heartbeat_request(_with_offset(at), MEMBER, 0, [at.name]),
    77: lambda version, at: ShareGroupDescribeRequest(group_ids=[_with_offset(at)]),
    78: _fetch,
    79: _acknowledge,
    90: lambda version, at: raw_share.describe_offsets_request(_with_offset(at)),
    91: lambda version, at: raw_share.alter_offsets_request(_with_offset(at), at.name, 1),
    92: lambda version, at: raw_share.delete_offsets_request(_with_offset(at), at.name),
}
