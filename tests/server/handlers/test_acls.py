"""DescribeAcls, CreateAcls, DeleteAcls."""

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.security import (
    AclCreation,
    CreateAclsRequest,
    DeleteAclsFilter,
    DeleteAclsRequest,
    DescribeAclsRequest,
)
from kbroker.server.handlers import acls
from kbroker.server.handlers.acls import handle_create_acls, handle_delete_acls, handle_describe_acls
from tests.support.in_memory_broker import InMemoryBroker

DISABLED = ErrorCode.SECURITY_DISABLED


async def test_describe_acls_answers_security_disabled():
    response = await InMemoryBroker().ask(handle_describe_acls, DescribeAclsRequest(), version=3)

    assert (DISABLED, []) == (response.error_code, response.resources)
    assert response.error_message.startswith("No Authorizer is configured")


async def test_each_acl_to_create_is_refused():
    request = CreateAclsRequest(creations=[AclCreation(), AclCreation()])

    response = await InMemoryBroker().ask(handle_create_acls, request, version=3)

    assert [DISABLED, DISABLED] == [each.error_code for each in response.results]


async def test_each_filter_of_acls_to_delete_is_refused():
    request = DeleteAclsRequest(filters=[DeleteAclsFilter(), DeleteAclsFilter()])

    response = await InMemoryBroker().ask(handle_delete_acls, request, version=3)

    assert [(DISABLED, [])] * 2 == [(each.error_code, each.matching_acls) for each in response.filter_results]


async def test_error_messages_are_limited_in_a_large_response(monkeypatch):
    monkeypatch.setattr(acls, "MESSAGES_MAX", 1)
    request = CreateAclsRequest(creations=[AclCreation(), AclCreation()])

    response = await InMemoryBroker().ask(handle_create_acls, request, version=3)

    assert [True, False] == [each.error_message is not None for each in response.results]
