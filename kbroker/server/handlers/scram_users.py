"""DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from kbroker.cluster.commands import AlterScramUsers, ScramChange
from kbroker.cooperative import Steps, Work, counted
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.security import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from kbroker.security.credentials import ScramCredential
from kbroker.security.sasl.scram import BY_CODE, ITERATIONS_MAX, ITERATIONS_MIN
from kbroker.security.sasl.users import Credentials
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import proposed
from kbroker.server.handlers.shared import MESSAGES_MAX, reason
from kbroker.server.services import Services

# The most credentials that one request may change, and the maximum size of a name, salt or salted password. They are
# limited because the request becomes a single metadata command.
ALTERATIONS_MAX = 1000
FIELD_BYTES_MAX = 255

Alteration = ScramCredentialDeletion | ScramCredentialUpsertion


def handle_describe_user_scram_credentials(
    services: Services, call: Call, request: DescribeUserScramCredentialsRequest
) -> Work[DescribeUserScramCredentialsResponse]:
    """DescribeUserScramCredentials: v0.

    A null or empty list means all users, including those in this broker's configuration. An unknown user gets
    RESOURCE_NOT_FOUND, and a repeated user gets DUPLICATE_RESOURCE.
    """
    users = {**services.cluster.state.scram_users, **_configured(services)}
    times = yield from counted([user.name for user in request.users or ()] or sorted(users))
    results: list[DescribeUserScramCredentialsResult] = []
    for name, count in times.items():
        results.append(_described(name, count, users.get(name)))
        if len(results) > MESSAGES_MAX:
            results[-1].error_message = None
        yield 1
    return DescribeUserScramCredentialsResponse(error_message="", results=results)


def _configured(services: Services) -> Credentials:
    return {} if services.authenticator is None else services.authenticator.configured_users


def _described(
    user: str, times: int, credentials: Mapping[int, ScramCredential] | None
) -> DescribeUserScramCredentialsResult:
    if times > 1:
        code = ErrorCode.DUPLICATE_RESOURCE
        why = f"Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
    elif credentials is None:
        code = ErrorCode.RESOURCE_NOT_FOUND
        why = f"Attempt to describe a user credential that does not exist: {user}"
    else:
        infos = [
            CredentialInfo(mechanism=key, iterations=each.iterations) for key, each in credentials.items()
        ]
        return DescribeUserScramCredentialsResult(user=user, credential_infos=infos)
    return DescribeUserScramCredentialsResult(user=user, error_code=code, error_message=why)


def handle_alter_user_scram_credentials(
    services: Services, call: Call, request: AlterUserScramCredentialsRequest
) -> Steps[AlterUserScramCredentialsResponse]:
    """AlterUserScramCredentials: v0.

    The changes to one user are atomic. A user defined in the broker's configuration gets POLICY_VIOLATION. Authenticated
    connections stay open until their sessions end.
    """
    alterations: list[Alteration] = [*request.deletions, *request.upsertions]
    by_user: dict[str, list[Alteration]] = defaultdict(list)
    for alteration in alterations:
        by_user[alteration.name].append(alteration)
        yield 1
    if len(alterations) > ALTERATIONS_MAX:
        why = f"A request may alter at most {ALTERATIONS_MAX} credentials. Send several requests."
        return (yield from _altered(dict.fromkeys(by_user, KafkaError(ErrorCode.POLICY_VIOLATION, why))))
    outcomes: dict[str, object] = dict.fromkeys(by_user)
    changes = []
    for user, wanted in by_user.items():
        try:
            changes.append(_change(user, wanted, _configured(services)))
        except KafkaError as error:
            outcomes[user] = error
        yield 1
    if changes:
        command = AlterScramUsers(changes, services.random.getrandbits(256).to_bytes(32, "big"))
        results = yield from proposed(services, call, command, len(changes))
        outcomes.update(zip((change.user for change in changes), results, strict=True))
    return (yield from _altered(outcomes))


def _change(user: str, wanted: list[Alteration], configured: Credentials) -> ScramChange:
    if not user:
        raise _unacceptable("Username must not be empty")
    if len(user.encode()) > FIELD_BYTES_MAX or "\0" in user:
        raise _unacceptable(f"Username must have at most {FIELD_BYTES_MAX} bytes, and no NUL")
    if user in configured:
        why = (
            f"The user {user} is defined by the broker's kbroker.sasl.users or kbroker.sasl.users.file. "
            "Change it there."
        )
        raise KafkaError(ErrorCode.POLICY_VIOLATION, why)
    credentials = {alteration.mechanism: _credential(alteration) for alteration in wanted}
    if len(credentials) < len(wanted):
        raise KafkaError(
            ErrorCode.DUPLICATE_RESOURCE, "A user credential cannot be altered twice in the same request"
        )
    return ScramChange(user, credentials)


def _credential(alteration: Alteration) -> ScramCredential | None:
    mechanism = BY_CODE.get(alteration.mechanism)
    if mechanism is None:
        raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    if isinstance(alteration, ScramCredentialDeletion):
        return None
    if not ITERATIONS_MIN <= alteration.iterations <= ITERATIONS_MAX:
        raise _unacceptable(f"Too {'few' if alteration.iterations < ITERATIONS_MIN else 'many'} iterations")
    if not 1 <= len(alteration.salt) <= FIELD_BYTES_MAX:
        raise _unacceptable(f"The salt must have 1 to {FIELD_BYTES_MAX} bytes")
    if not 1 <= len(alteration.salted_password) <= FIELD_BYTES_MAX:
        raise _unacceptable(f"The salted password must have 1 to {FIELD_BYTES_MAX} bytes")
    return mechanism.credential(alteration.salted_password, alteration.salt, alteration.iterations)


def _unacceptable(why: str) -> KafkaError:
    return KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, why)


def _altered(outcomes: Mapping[str, object]) -> Work[AlterUserScramCredentialsResponse]:
    response = AlterUserScramCredentialsResponse()
    for user, outcome in outcomes.items():
        response.results.append(result := AlterUserScramCredentialsResult(user=user, error_message=None))
        if isinstance(outcome, KafkaError):
            result.error_code = outcome.code
            result.error_message = reason(outcome) if len(response.results) <= MESSAGES_MAX else None
        yield 1
    return response
