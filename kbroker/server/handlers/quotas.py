"""DescribeClientQuotas, AlterClientQuotas: show and change the quotas that `server.quotas` enforces."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address

from kbroker.cluster.commands import AlterQuotas, QuotaChange, QuotaEntity
from kbroker.config.options import INT_MAX, LONG_MAX
from kbroker.cooperative import Steps, Work, counted, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.quotas import (
    AlterClientQuotasEntryData,
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterClientQuotasResponseEntryData,
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
    ValueData,
)
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import outcome_of
from kbroker.server.handlers.shared import reason
from kbroker.server.quotas.limits import CLIENT_ID, CONNECTION, FETCH, IP, MUTATION, PRODUCE, REQUEST, USER
from kbroker.server.services import Services

EXACT, DEFAULT, SPECIFIED = range(3)  # the match types of a filter

# The maximum value of each quota key, or None if the key allows fractions. Responses list the keys in this order, which
# is Kafka's hash table order for up to three keys, because some programs compare entire responses.
OF_CLIENTS: dict[str, int | None] = {FETCH: LONG_MAX, MUTATION: None, REQUEST: None, PRODUCE: LONG_MAX}
OF_ADDRESSES: dict[str, int | None] = {CONNECTION: INT_MAX}
# The largest fractional part that is tolerated in an integer quota.
FRACTION_MAX = 1e-6
# The most entities in one request. Entities need not exist, so nothing else limits their number.
ENTITIES_MAX = 10_000


# DescribeClientQuotas ------------------------------------------------------------------------------------------


def handle_describe_client_quotas(
    services: Services, call: Call, request: DescribeClientQuotasRequest
) -> Work[DescribeClientQuotasResponse]:
    """DescribeClientQuotas: v0-1.

    Returns every entity that has the requested types and names. With `strict`, the entity must have no other types.
    v1 flexible
    """
    try:
        names = _names(request.components)
    except KafkaError as error:
        return DescribeClientQuotasResponse(error_code=error.code, error_message=reason(error), entries=None)
    entries = []
    for entity, values in list(services.cluster.state.quotas.items()):
        if _matches(entity, names, strict=request.strict):
            entries.append(_entry(entity, values))
        yield 1
    return DescribeClientQuotasResponse(error_message="", entries=entries)


def _names(components: Sequence[ComponentData]) -> dict[str, tuple[str | None, ...]]:
    """Return the requested name for each entity type, as a 1-tuple. An empty tuple matches any name."""
    names: dict[str, tuple[str | None, ...]] = {}
    for each in components:
        if not each.entity_type:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid empty entity type.")
        if each.entity_type in names:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"The filter specifies the entity type {each.entity_type} more than once.",
            )
        if each.entity_type not in (USER, CLIENT_ID, IP):
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Unsupported entity type {each.entity_type}")
        names[each.entity_type] = _name(each)
    if IP in names and len(names) > 1:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, "IP quotas cannot be combined with user or client id quotas."
        )
    return names


def _name(asked: ComponentData) -> tuple[str | None, ...]:
    kind, name = asked.match_type, asked.match
    if kind not in (EXACT, DEFAULT, SPECIFIED):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown match type {kind}")
    if (kind == EXACT) != (name is not None):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            "An exact match needs a name." if kind == EXACT else f"Match type {kind} does not accept a name.",
        )
    return () if kind == SPECIFIED else (name,)


def _matches(entity: QuotaEntity, names: dict[str, tuple[str | None, ...]], *, strict: bool) -> bool:
    there = dict(entity)
    if strict and len(there) != len(names):
        return False
    return all(type in there and (not name or name[0] == there[type]) for type, name in names.items())


def _entry(entity: QuotaEntity, values: dict[str, float]) -> EntryData:
    return EntryData(
        entity=[EntityData(entity_type=type, entity_name=name) for type, name in entity],
        values=[
            ValueData(key=key, value=values[key]) for key in (*OF_CLIENTS, *OF_ADDRESSES) if key in values
        ],
    )


# AlterClientQuotas ---------------------------------------------------------------------------------------------


def handle_alter_client_quotas(
    services: Services, call: Call, request: AlterClientQuotasRequest
) -> Steps[AlterClientQuotasResponse]:
    """AlterClientQuotas: v0-1.

    The changes to one entity are atomic, and apply at once, even to connected clients. A repeated entity is rejected. If
    the request has more than `ENTITIES_MAX` entities, all are rejected.
    v1 flexible
    """
    entities: list[QuotaEntity] = []
    for entry in request.entries:
        entities.append(_entity(entry))
        yield 1 + len(entry.entity)
    times = yield from counted(entities)
    entry_responses: dict[QuotaEntity, AlterClientQuotasResponseEntryData] = {}
    changes: list[QuotaChange] = []
    for entity, entry in zip(entities, request.entries, strict=True):
        entry_response = entry_responses[entity] = _entry_response_of(entity)
        try:
            if len(times) > ENTITIES_MAX:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, f"A request may specify at most {ENTITIES_MAX} entities."
                )
            if times[entity] > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "An entity may appear only once in a request.")
            changes.append(QuotaChange(entity, _values(entity, entry.ops)))
        except KafkaError as error:
            _refuse(entry_response, error)
        yield 1 + len(entry.ops)
    for some in () if request.validate_only else slices(changes):
        refused = yield from outcome_of(services, call, AlterQuotas(some))
        for change in () if refused is None else some:
            _refuse(entry_responses[change.entity], refused)
        yield len(some)
    return AlterClientQuotasResponse(entries=list(entry_responses.values()))


def _entity(entry: AlterClientQuotasEntryData) -> QuotaEntity:
    """Return the entity's (type, name) pairs, sorted by type. If a type is repeated, the last name wins, as in Kafka."""
    return tuple(sorted({each.entity_type: each.entity_name for each in entry.entity}.items()))


def _entry_response_of(entity: QuotaEntity) -> AlterClientQuotasResponseEntryData:
    return AlterClientQuotasResponseEntryData(
        error_message=None, entity=[EntityData(entity_type=type, entity_name=name) for type, name in entity]
    )


def _refuse(entry_response: AlterClientQuotasResponseEntryData, error: KafkaError) -> None:
    entry_response.error_code, entry_response.error_message = error.code, reason(error)


def _values(entity: QuotaEntity, ops: Sequence[OpData]) -> dict[str, float | None]:
    """Return the new value for each quota key, or None for a removal. Raises KafkaError if a change is invalid."""
    keys = _keys(entity)
    values: dict[str, float | None] = {}
    for op in ops:
        if op.key in values:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The key {op.key} appears more than once.")
        values[op.key] = None if op.remove else _checked(keys, op.key, op.value)
    # Ignore the removal of a key that this type of entity cannot have.
    return {key: value for key, value in values.items() if key in keys}


def _keys(entity: QuotaEntity) -> dict[str, int | None]:
    """Return the quota keys that `entity` may have, with their maximum values. Raises KafkaError for an invalid entity."""
    if not entity:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid empty client quota entity")
    types = set()
    for type, name in entity:
        if type not in (USER, CLIENT_ID, IP):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unhandled client quota entity type: {type}")
        if name == "":
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Empty {type} not supported")
        types.add(type)
    if IP not in types:
        return OF_CLIENTS
    if len(types) > 1:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, "IP quotas cannot be combined with user or client id quotas."
        )
    _check_address(entity[0][1])
    return OF_ADDRESSES


def _check_address(name: str | None) -> None:
    if name is None:
        return
    try:
        ip_address(name)
    except ValueError:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{name} is not a valid IP.") from None


def _checked(keys: dict[str, int | None], key: str, value: float) -> float:
    if key not in keys:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Invalid configuration key {key}")
    if not value > 0.0:  # this form also rejects NaN
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Quota {key} must be greater than 0")
    largest = keys[key]
    if largest is not None:
        if value > largest:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Proposed value for {key} is too large.")
        if value % 1.0 > FRACTION_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"{key} cannot be a fractional value.")
    return value
