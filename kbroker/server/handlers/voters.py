"""AddRaftVoter, RemoveRaftVoter: record whether a broker should be a voter, for the controller's voter policy to apply.

Any broker serves these requests. The preference lasts until the opposite request, or until the broker is unregistered.
"""

from __future__ import annotations

from collections.abc import Callable
from uuid import UUID

from kbroker.cluster import unregistering
from kbroker.cluster.commands import WishVote
from kbroker.config.broker import VOTERS_MAX
from kbroker.cooperative import Steps, sleep
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import same_cluster_id
from kbroker.protocol.messages.voters import (
    AddRaftVoterRequest,
    AddRaftVoterResponse,
    RemoveRaftVoterRequest,
    RemoveRaftVoterResponse,
)
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import catch_up, outcome_of
from kbroker.server.handlers.shared import reason
from kbroker.server.services import Services

# The longest wait for the voters to change. Kafka's admin client abandons a request after 30 s.
WAIT_SECONDS_MAX = 25.0
POLL_SECONDS = 0.05


def handle_add_raft_voter(
    services: Services, call: Call, request: AddRaftVoterRequest
) -> Steps[AddRaftVoterResponse]:
    """AddRaftVoter: v0-1.

    Responds when the broker has become a voter. Another voter then steps down, unless automatic voter management is
    disabled. The request's listeners are ignored, because the broker has registered its own. Returns DUPLICATE_VOTER for
    an existing voter, and REQUEST_TIMED_OUT for a broker that is down.
    v1 ack_when_committed, which is always treated as true
    """
    try:
        yield from _catch_up(services, request.cluster_id)
        _check_candidate(services, request.voter_id, UUID(bytes=request.voter_directory_id))
        seconds = min(request.timeout_ms / 1000, WAIT_SECONDS_MAX)
        yield from _carry_out(services, call, WishVote(request.voter_id, votes=True), seconds)
    except KafkaError as error:
        return AddRaftVoterResponse(error_code=error.code, error_message=reason(error))
    return AddRaftVoterResponse(error_message=None)


def handle_remove_raft_voter(
    services: Services, call: Call, request: RemoveRaftVoterRequest
) -> Steps[RemoveRaftVoterResponse]:
    """RemoveRaftVoter: v0.

    Responds when the broker is no longer a voter. Another broker replaces it, unless automatic voter management is
    disabled. Returns VOTER_NOT_FOUND unless the id and directory match a voter, and INVALID_REQUEST if no live majority
    would remain.
    """
    try:
        yield from _catch_up(services, request.cluster_id)
        _check_voter(services, request.voter_id, UUID(bytes=request.voter_directory_id))
        yield from _carry_out(services, call, WishVote(request.voter_id, votes=False), WAIT_SECONDS_MAX)
    except KafkaError as error:
        return RemoveRaftVoterResponse(error_code=error.code, error_message=reason(error))
    return RemoveRaftVoterResponse(error_message=None)


def _catch_up(services: Services, cluster_id: str | None) -> Steps[None]:
    own = services.cluster.state.cluster_id
    if cluster_id is not None and not same_cluster_id(cluster_id, own):
        raise KafkaError(
            ErrorCode.INCONSISTENT_CLUSTER_ID,
            f"The request specifies a different cluster id. The id of this cluster is {own}.",
        )
    if behind := (yield from catch_up(services)):
        raise behind


def _check_candidate(services: Services, id: int, directory: UUID) -> None:
    state = services.cluster.state
    broker = state.brokers.get(id)
    if id in services.cluster.status.voter_ids:
        raise KafkaError(ErrorCode.DUPLICATE_VOTER, f"Broker {id} is already a voter.")
    if broker is None:
        raise KafkaError(
            ErrorCode.BROKER_ID_NOT_REGISTERED, f"There is no broker {id}. Start it with --seed first."
        )
    if broker.directory != directory:
        raise KafkaError(
            ErrorCode.INVALID_VOTER_KEY,
            f"The directory id in the request does not match broker {id}. Use the directory id from that "
            "broker's meta.properties.",
        )
    if id in state.intents.leaving:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Broker {id} is being removed. To keep it, run `kbroker cluster remove --cancel {id}`.",
        )
    if broker.fenced:
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"Broker {id} is down. Start it first.")
    fixed = set(state.intents.preferred_voters)
    if not services.settings.kbroker_cluster_voter_auto_enable:
        fixed.update(services.cluster.status.voter_ids)
    if len(fixed - {id}) >= VOTERS_MAX:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"A cluster can have at most {VOTERS_MAX} voters. Remove a voter first.",
        )


def _check_voter(services: Services, id: int, directory: UUID) -> None:
    state, voters = services.cluster.state, services.cluster.status.voter_ids
    broker = state.brokers.get(id)
    if id not in voters or (broker is not None and broker.directory != directory):
        raise KafkaError(
            ErrorCode.VOTER_NOT_FOUND,
            f"No voter has the id {id} and that directory id. List the voters with "
            "`kafka-metadata-quorum.sh describe --status`.",
        )
    is_automatic = services.settings.kbroker_cluster_voter_auto_enable
    unregistering.check_majority(state, voters, [id], is_automatic=is_automatic)


def _carry_out(services: Services, call: Call, wish: WishVote, seconds: float) -> Steps[None]:
    """Record in the metadata log whether a broker should be a voter, and wait up to `seconds` for the voters to match."""
    until = services.clock.monotonic() + seconds
    if error := (yield from outcome_of(services, call, wish)):
        raise error
    if not (yield from await_voters(services, lambda voters: (wish.broker in voters) == wish.votes, until)):
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            "The request timed out before the set of voters changed. The controller is still trying to "
            "apply the change.",
        )


def await_voters(
    services: Services, are_right: Callable[[tuple[int, ...]], bool], until: float
) -> Steps[bool]:
    """Wait until `are_right` accepts the committed voter set. Return False if the monotonic time `until` comes first."""
    controller_host, clock = services.controller_host, services.clock
    # A standalone broker has no voter to add or remove, so its requests fail before this point.
    assert controller_host is not None
    while not are_right(controller_host.committed_voters):
        if clock.monotonic() >= until:
            return False
        yield sleep(clock, POLL_SECONDS)
    return True
