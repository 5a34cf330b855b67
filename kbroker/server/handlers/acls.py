"""DescribeAcls, CreateAcls, DeleteAcls: show and change the ACLs in the cluster's state.

Without `authorizer.class.name` they answer SECURITY_DISABLED, as Kafka does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from enum import IntEnum

from kbroker.cluster.commands import AlterAcls
from kbroker.cluster.features import NETWORK_ACLS
from kbroker.cooperative import Steps, Work, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.security import (
    AclCreationResult,
    AclDescription,
    CreateAclsRequest,
    CreateAclsResponse,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from kbroker.protocol.wire import compile_builder
from kbroker.security.acl_hosts import names_network, why_invalid
from kbroker.security.acl_messages import acl_of, filter_of
from kbroker.security.acls import (
    ANY,
    CLUSTER_NAME,
    MATCH,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
)
from kbroker.server.call import Call
from kbroker.server.handlers.levels import use_level
from kbroker.server.handlers.proposals import catch_up, outcome_of
from kbroker.server.handlers.shared import MESSAGES_MAX, reason
from kbroker.server.services import Services

WHY = "No Authorizer is configured. Set authorizer.class.name on the brokers to use ACLs"
# The most ACLs that one request may create or delete, as in Kafka. The limit is needed because the ACLs form one metadata
# log command, which brokers apply without yielding to other requests.
ACLS_PER_REQUEST_MAX = 10_000

_resource_of = compile_builder(DescribeAclsResource, "resource_type", "resource_name", "pattern_type")
_description_of = compile_builder(AclDescription, "principal", "host", "operation", "permission_type")


def handle_describe_acls(
    services: Services, call: Call, request: DescribeAclsRequest
) -> Work[DescribeAclsResponse]:
    """DescribeAcls: v1-3.

    Returns the ACLs that match the filter, grouped by resource pattern.
    v2 flexible · v3 user resources (KIP-373)
    """
    wanted = filter_of(request)
    error = _refusal(services, 1) or _unknown_code(wanted)
    if error is not None:
        return DescribeAclsResponse(error_code=error.code, error_message=reason(error))
    acls = list(services.cluster.state.acls)
    found: dict[tuple[int, str, int], DescribeAclsResource] = {}
    for some in slices((yield from _matching(acls, wanted))):
        for acl in some:
            pattern = acl[:3]
            if (resource := found.get(pattern)) is None:
                resource = found[pattern] = _resource_of(*pattern)
            resource.acls.append(_description_of(acl.principal, acl.host, acl.operation, acl.permission))
        yield len(some)
    return DescribeAclsResponse(resources=list(found.values()))


def handle_create_acls(
    services: Services, call: Call, request: CreateAclsRequest
) -> Steps[CreateAclsResponse]:
    """CreateAcls: v1-3.

    The valid ACLs take effect together, and an ACL that already exists is not an error. A host may be a network
    (KIP-1276).
    v2 flexible · v3 user resources (KIP-373)
    """
    refusal = _refusal(services, len(request.creations))
    errors: list[KafkaError | None] = []
    valid = []
    for acl in map(acl_of, request.creations):
        errors.append(refusal or _unknown_code(acl) or _invalid_text(acl))
        if errors[-1] is None:
            valid.append(acl)
        yield 1
    failure = yield from _allow_networks(services, valid)
    if valid and failure is None:
        failure = yield from outcome_of(services, call, AlterAcls(added=valid))
    response = CreateAclsResponse()
    for index, error in enumerate(errors):
        code, message = _code_and_message(error or failure, index)
        response.results.append(AclCreationResult(error_code=code, error_message=message))
        yield 1
    return response


def _allow_networks(services: Services, acls: list[Acl]) -> Steps[KafkaError | None]:
    """Enable the feature level for network ACLs if any of `acls` needs it. Return the error if that fails.

    The error applies to all of `acls`, because an ALLOW entry must not be stored without the DENY entry that narrows it.
    """
    try:
        if any(names_network(acl.host) for acl in acls):
            yield from use_level(services, NETWORK_ACLS)
    except KafkaError as error:
        return KafkaError(
            ErrorCode.NOT_CONTROLLER, f"An ACL in the request specifies a network. {error.message}"
        )
    return None


def handle_delete_acls(
    services: Services, call: Call, request: DeleteAclsRequest
) -> Steps[DeleteAclsResponse]:
    """DeleteAcls: v1-3.

    The ACLs of all filters are removed together. The result of each filter lists every ACL that it matched, as in Kafka.
    v2 flexible · v3 user resources (KIP-373)
    """
    refusal = _refusal(services, len(request.filters)) or (yield from catch_up(services))
    outcomes: Sequence[list[Acl] | KafkaError]
    if refusal is not None:
        outcomes = [refusal] * len(request.filters)
    else:
        outcomes = yield from _choose(list(services.cluster.state.acls), request)
    removed = [acl for each in outcomes if isinstance(each, list) for acl in each]
    failure = (yield from outcome_of(services, call, AlterAcls(removed=removed))) if removed else None
    response = DeleteAclsResponse()
    for index, each in enumerate(outcomes):
        code, message = _code_and_message(each if isinstance(each, KafkaError) else failure, index)
        acls: list[DeleteAclsMatchingAcl] = []
        for some in () if isinstance(each, KafkaError) or code else slices(each):
            acls += map(_deleted, some)
            yield len(some)
        response.filter_results.append(
            DeleteAclsFilterResult(error_code=code, error_message=message, matching_acls=acls)
        )
        yield 1
    return response


def _choose(acls: list[Acl], request: DeleteAclsRequest) -> Work[list[list[Acl] | KafkaError]]:
    """Return the ACLs that each filter matches, or the error for a rejected filter."""
    by_name: dict[str, list[Acl]] = defaultdict(list)
    for acl in acls:
        by_name[acl.name].append(acl)
        yield 1
    outcomes: list[list[Acl] | KafkaError] = []
    room = ACLS_PER_REQUEST_MAX
    for wanted in map(filter_of, request.filters):
        candidates = acls if wanted.name is None or wanted.pattern == MATCH else by_name[wanted.name]
        found = yield from _matching(candidates, wanted)
        if len(found) > room:
            outcomes.append(
                _invalid(f"A request may delete at most {ACLS_PER_REQUEST_MAX} ACLs. Narrow the filter.")
            )
        else:
            room -= len(found)
            outcomes.append(_unknown_code(wanted) or found)
        yield 1
    return outcomes


def _matching(acls: list[Acl], wanted: AclFilter) -> Work[list[Acl]]:
    found: list[Acl] = []
    for some in slices(acls):
        found += filter(wanted.matches, some)
        yield len(some)
    return found


def _deleted(acl: Acl) -> DeleteAclsMatchingAcl:
    return DeleteAclsMatchingAcl(
        error_message=None,
        resource_type=acl.resource,
        resource_name=acl.name,
        pattern_type=acl.pattern,
        principal=acl.principal,
        host=acl.host,
        operation=acl.operation,
        permission_type=acl.permission,
    )


def _refusal(services: Services, count: int) -> KafkaError | None:
    """Return the error that rejects a whole request with `count` ACLs or filters, or None."""
    if not services.settings.authorizer_class_name:
        return KafkaError(ErrorCode.SECURITY_DISABLED, WHY)
    if count > ACLS_PER_REQUEST_MAX:
        return KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"A request may contain at most {ACLS_PER_REQUEST_MAX} ACLs. Send several requests.",
        )
    return None


def _unknown_code(given: Acl | AclFilter) -> KafkaError | None:
    fields: list[tuple[type[IntEnum], int]] = [
        (Resource, given.resource),
        (Pattern, given.pattern),
        (Operation, given.operation),
        (Permission, given.permission),
    ]
    for kind, code in fields:
        of_filter = isinstance(given, AclFilter) and (code == ANY or (kind is Pattern and code == MATCH))
        if not of_filter and code not in kind.__members__.values():
            return _invalid(f"Invalid {kind.__name__.lower()} type {code}.")
    return None


def _invalid_text(acl: Acl) -> KafkaError | None:
    if not acl.name:
        return _invalid("The resource name must not be empty.")
    if acl.resource == Resource.CLUSTER and acl.name != CLUSTER_NAME:
        return _invalid(f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
    if ":" not in acl.principal:
        return _invalid("A principal must have a type and a name, as in User:anne.")
    if why := why_invalid(acl.host):
        return _invalid(f"Invalid ACL: {why}.")
    return None


def _invalid(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, why)


def _code_and_message(error: KafkaError | None, index: int) -> tuple[ErrorCode, str | None]:
    if error is None:
        return ErrorCode.NONE, None
    return error.code, reason(error) if index < MESSAGES_MAX else None
