"""Parses the initial voters and the seed addresses from `kbroker.cluster.*`. Host names are not resolved."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.config.broker import VOTERS_MAX, BrokerOptions
from kbroker.errors import StartError
from kbroker.model import BrokerId, host_port
from kbroker.text.bootstrap import parse_servers

Address = tuple[str, int]

VOTERS, SEED, COUNT = "kbroker.cluster.voters", "kbroker.cluster.seed", "kbroker.cluster.voter.count"
OPEN = "kbroker.cluster.open"


class ClusterOptions(NamedTuple):
    """The initial voters of a cluster and the seeds used to find it. The current voters are in the metadata log."""

    # The inter-broker address of each initial voter, sorted by id. The address is None if the voter is found through
    # the seeds. The mapping is empty for a broker that only joins an existing cluster.
    voters: Mapping[int, Address | None]
    seeds: tuple[Address, ...]


def cluster_options(options: BrokerOptions) -> ClusterOptions | None:
    """Return the cluster options, or None for a standalone broker. Raises StartError if the options are invalid."""
    count = options.kbroker_cluster_voter_count
    voters: Mapping[int, Address | None]
    if options.kbroker_cluster_voters:
        if options.kbroker_cluster_seed:
            raise StartError(f"{VOTERS} and {SEED} (--seed) cannot be used together. Remove one of them")
        voters = _voters(options.kbroker_cluster_voters)
        if count not in (None, len(voters)):
            raise StartError(
                f"{COUNT}={count} (--voters) does not match {VOTERS}, which lists {len(voters)}. Remove "
                "the voter count"
            )
    elif options.kbroker_cluster_open and not options.kbroker_cluster_seed:
        voters = {options.node_id: None}
    elif count is None:
        voters = {}
    elif count > 1 and not options.kbroker_cluster_seed:
        raise StartError(
            f"{COUNT}={count} (--voters) requires the address of a voter. Set {SEED} (--seed HOST:PORT)"
        )
    else:
        voters = {BrokerId(voter): None for voter in range(count)}
    if len(voters) != 1 or options.kbroker_cluster_open:
        _check_session(options)
        return ClusterOptions(voters, tuple(_address(SEED, text) for text in options.kbroker_cluster_seed))
    if options.node_id not in voters:
        raise StartError(
            f"node.id={options.node_id} cannot join broker {min(voters)}, which runs standalone as the only "
            f"voter. Start that broker with {OPEN}=true, and start this broker with --seed HOST:PORT and "
            "without --voters"
        )
    return None


def _check_session(options: BrokerOptions) -> None:
    for name, value, least in (
        ("broker.heartbeat.interval.ms", options.broker_heartbeat_interval_ms, 10),
        ("broker.session.timeout.ms", options.broker_session_timeout_ms, 100),
    ):
        if value < least:
            raise StartError(f"{name}={value} is too short. Set it to {least} milliseconds or more")


def _voters(texts: Sequence[str]) -> dict[int, Address]:
    if len(texts) > VOTERS_MAX:
        raise StartError(
            f"{VOTERS} lists {len(texts)} voters, but the maximum is {VOTERS_MAX}. List 3 or 5 voters. The "
            "other brokers join as non-voters"
        )
    voters: dict[int, Address] = {}
    for text in texts:
        number, at, rest = (part.strip() for part in text.strip("\"'").partition("@"))
        if not (at and number.isascii() and number.isdigit() and len(number) <= 10):
            raise StartError(
                f"{VOTERS}: {text!r} is not in the format ID@HOST:PORT, for example 0@kafka-0:9092"
            )
        voter, address = BrokerId(int(number)), _address(VOTERS, rest)
        if voter in voters:
            raise StartError(f"{VOTERS} lists the id {voter} twice. Use a unique id for each voter")
        if address in voters.values():
            raise StartError(
                f"{VOTERS} lists {host_port(*address)} twice. Use a unique address for each voter"
            )
        voters[voter] = address
    return dict(sorted(voters.items()))


def _address(option: str, text: str) -> Address:
    if not text:
        raise StartError(f"{option}: an address is missing. Expected ID@HOST:PORT")
    try:
        return parse_servers(text).addresses[0]
    except ValueError as error:
        raise StartError(f"{option}: {error}") from None
