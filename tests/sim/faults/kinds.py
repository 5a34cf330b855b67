"""The kinds of faults by name, in the groups that `--faults` takes too."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from tests.sim.faults import bucket, damage, disks, losses, network, page_cache, processes, sequences, voters
from tests.sim.faults.strike import Strike

GROUPS: dict[str, dict[str, Callable[[Strike], Awaitable[bool]]]] = {
    "processes": {
        "kill": processes.kill,
        "clean stop": processes.clean_stop,
        "pause": processes.pause,
        "repeated pauses": processes.pause_repeatedly,
        "power cut": processes.power_cut,
        "power cut of all": processes.power_cut_of_all,
        "power cut with a torn write": processes.torn_write,
        "skewed clock": processes.skew_clock,
        "clock jump": processes.jump_clock,
        "missed tombstone": processes.miss_tombstone,
    },
    "network": {
        "one-way partition": partial(network.partition, both_ways=False),
        "two-way partition": partial(network.partition, both_ways=True),
        "broken connections": network.break_connections,
        "refused connections": network.refuse,
        "one-way connections": network.open_one_way,
        "slow connections": network.slow,
        "new address": network.new_address,
    },
    "disks": {
        "slow disk": disks.slow,
        "limited disk": disks.limit,
        "saturated disks": disks.saturate,
        "failing fsync": partial(disks.fail, code=errno.EIO, operations=("sync", "sync_dir")),
        "failing write": partial(disks.fail, code=errno.EIO, operations=("append", "truncate", "rename")),
        "full disk": partial(disks.fail, code=errno.ENOSPC, operations=("append", "create", "mkdir")),
        "0 bytes free": disks.fill,
    },
    "sequences": {
        "power cut after a kill of all": sequences.kill_of_all,
        "power cut after a failed fsync": sequences.failed_fsync,
        "power cut after a moved directory": sequences.moved_directory,
    },
    "losses": {
        "wiped disk": losses.wipe,
        "lost folder": losses.lose_folder,
        "late volume": losses.mount_late,
        "restored copy of a stopped broker": partial(losses.restore, copied_after_stop=True),
        "restored copy of a running broker": partial(losses.restore, copied_after_stop=False),
    },
    "voters": {
        "new broker with a seed": voters.new_broker,
        "voter that stays away": voters.stay_away,
        "removed broker": voters.remove,
        "added voter": voters.prefer,
        "other number of voters": voters.change_count,
    },
    "damage": {
        "flipped bit": partial(damage.damage_file, damage=damage.flip_bit),
        "zeroed block": partial(damage.damage_file, damage=damage.zero_block),
        "shortened file": partial(damage.damage_file, damage=damage.shorten),
        "missing file": partial(damage.damage_file, damage=damage.remove),
        "older file": partial(damage.damage_file, damage=damage.set_back),
    },
}
# Only runs with a backup have these.
BUCKET: dict[str, Callable[[Strike], Awaitable[bool]]] = {
    "bucket down": partial(bucket.fail, fault="down"),
    "bucket full": partial(bucket.fail, fault="full"),
    "slow bucket": bucket.slow,
    "object stored but failed": partial(bucket.fail, fault="stored but failed"),
    "object stored later": partial(bucket.fail, fault="stored later"),
    "short read of an object": partial(bucket.fail, fault="short read"),
    "flipped bit in a read object": partial(bucket.fail, fault="flipped bit"),
    "lost object": bucket.lose_object,
    "protected objects": bucket.protect,
    "tombstone that the bucket misses": bucket.miss_tombstone,
    "clean stop of all": bucket.stop_of_all,
}
# Only runs without fsync have these.
LOST_TOMBSTONE = "tombstone lost with the page cache"
PAGE_CACHE: dict[str, Callable[[Strike], Awaitable[bool]]] = {
    "lost page cache": page_cache.lose,
    LOST_TOMBSTONE: page_cache.lose_tombstone,
}
KINDS = {name: fault for group in GROUPS.values() for name, fault in group.items()}
# The kinds that can stay on one broker, and how often each is chosen for that.
STAYING = {
    **dict.fromkeys(("kill", "pause", "power cut", "failing fsync", "failing write", *GROUPS["damage"]), 1),
    **dict.fromkeys(("one-way partition", "two-way partition", "full disk", "0 bytes free"), 2),
    **dict.fromkeys(("refused connections", "slow connections", "new address"), 2),
    "one-way connections": 4,
}
# The kinds that are also aimed at the moment between the append of a change of voters and its commit.
AIMED = ("kill", "power cut", "pause", "one-way partition", "two-way partition", "wiped disk")
ALL = tuple(KINDS)
# These kinds may cut the power of a majority, or combine damage with a power cut.
NEED_FSYNC = (
    *(kind for kind in GROUPS["processes"] if kind.startswith("power cut")),
    *GROUPS["sequences"],
    *GROUPS["damage"],
)


def without_fsync(kinds: Sequence[str]) -> tuple[str, ...]:
    """Return the kinds for a run without fsync. Power cuts strike one broker at a time, and are a third of all faults."""
    kept = [kind for kind in kinds if kind not in NEED_FSYNC]
    return (*kept, *[*PAGE_CACHE] * max(1, len(kept) // 4) * ("power cut" in kinds))


def kinds_named(names: Iterable[str]) -> tuple[str, ...]:
    """Return the kinds with these names or in these groups. KeyError names one that is neither."""
    known = {"all": KINDS} | GROUPS | {kind: [kind] for kind in KINDS}
    chosen = {kind for name in names for kind in known[name]}
    return tuple(kind for kind in KINDS if kind in chosen)
