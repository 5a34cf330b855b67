"""The states of `tiering_model.py`, which are immutable, and the check of the four promises in one of them."""

from __future__ import annotations

from typing import NamedTuple

from tests.sim.spec.promise import Broken

PLAIN, OPEN, COMMIT, ABORT = "plain", "transactional", "commit", "abort"
UNCLEAN, RECOVERED = 10, 100  # leader epochs that are skipped


class Log(NamedTuple):
    start: int = 0
    records: tuple = ()  # (leader epoch, kind, writing cluster)

    @property
    def end(self):
        return self.start + len(self.records)

    def at(self, offset):
        return self.records[offset - self.start] if self.start <= offset < self.end else None

    def cut_before(self, offset):
        return Log(offset, self.records[offset - self.start :]) if offset > self.start else self

    def stable(self):
        first = None
        for offset, (_, kind, _) in enumerate(self.records, self.start):
            first = None if kind in (COMMIT, ABORT) else offset if kind == OPEN and first is None else first
        return self.end if first is None else first

    def outcome(self, offset):
        return next(
            (kind for _, kind, _ in self.records[offset - self.start :] if kind in (COMMIT, ABORT)), None
        )


class Chunk(NamedTuple):
    number: int  # of the point that it was uploaded for
    writer: int
    offset: int
    record: tuple


class Manifest(NamedTuple):
    number: int
    writer: int
    blocks: tuple  # (chunk, is aborted)


class Archive(NamedTuple):
    start: int = 0
    end: int = 0
    last_epoch: int = -1
    manifest: Manifest | None = None

    def objects(self):
        """Return the objects that reads need. A manifest still lists its trimmed blocks, which may be swept."""
        if not self.manifest:
            return set()
        return {self.manifest, *(chunk for chunk, _ in self.manifest.blocks if chunk.offset >= self.start)}

    def trimmed(self, start):
        if start <= self.start:
            return self
        return self._replace(start=start) if start < self.end else Archive(start, start)


class Point(NamedTuple):
    number: int
    token: tuple
    epoch: int  # of the leader that has reported the watermark
    log: Log  # up to that watermark
    archive: Archive  # as committed at the offset snapshot
    is_on: bool
    owed: tuple  # the records that a restore must have. Only the checks read this
    former: tuple
    entry: tuple = ()  # chunks
    seal: Archive | None = None  # the leader's proposal

    @property
    def newest_archive(self):
        return self.seal or self.archive


class Raft(NamedTuple):
    epoch: int = 0
    is_on: bool = True
    archive: Archive = Archive()
    prefix: int = 0
    former: tuple = ()  # prefixes that objects are borrowed from
    newest: int = 0
    token: tuple = ()
    begun: frozenset = frozenset()
    floor: int = 0  # the sweep's cutoff, which never falls (rule B8a)


class Cluster(NamedTuple):
    id: int = 0
    raft: Raft = Raft()
    log: Log = Log()  # of the leader, and of the in-sync followers
    lagging: Log | None = None  # of a replica outside the in-sync set
    backup: tuple | None = None  # (next step, point)
    late: Point | None = None  # a create request that was given up, and may still arrive
    trim: tuple | None = None  # (leader epoch, offset, is applied)
    old_raft: Raft | None = None  # on the disk that `recover` will use
    owed: tuple = ()  # (offset, record, outcome of its transaction). This and the rest are for the checks
    deleted: int = 0
    own_from: int = 0  # while another cluster owns the older objects, only records from here on are promised


class Budget(NamedTuple):
    """The number of times that each kind of step may still be taken."""

    writes: int = 0
    rounds: int = 0
    transactions: int = 0
    clean: int = 0
    lag: int = 0
    unclean: int = 0
    trims: int = 0
    switches: int = 0
    crashes: int = 0
    losses: int = 0
    recoveries: int = 0
    restores: int = 0
    moves: int = 0
    twins: int = 0
    rehearsals: int = 0


class World(NamedTuple):
    budget: Budget
    clusters: tuple = (Cluster(),)
    objects: frozenset = frozenset()  # (prefix, chunk or manifest)
    points: frozenset = frozenset()  # (prefix, point)
    prefixes: int = 1


def spend(world, name):
    return world._replace(budget=world.budget._replace(**{name: getattr(world.budget, name) - 1}))


def put(world, cluster):
    return world._replace(
        clusters=(*world.clusters[: cluster.id], cluster, *world.clusters[cluster.id + 1 :])
    )


def change(cluster, **fields):
    return cluster._replace(raft=cluster.raft._replace(**fields))


def points_in(world, prefix):
    return sorted((point for where, point in world.points if where == prefix), key=lambda point: point.number)


def is_stored(world, prefixes, thing):
    return any((prefix, thing) in world.objects for prefix in prefixes)


def is_owner(world, cluster):
    """Rule B6a of the backup: the cluster knows the token of the newest point under its prefix."""
    stored = points_in(world, cluster.raft.prefix)
    return not stored or stored[-1].token == cluster.raft.token or stored[-1].token in cluster.raft.begun


def first_offset(archive, log):
    return archive.start if archive.manifest else max(archive.start, log.start)


def read(world, prefixes, archive, log, offset):
    """Return a record, and whether the archive calls it aborted (None: it is local)."""
    if offset < first_offset(archive, log):
        return None, None
    if offset >= log.start:
        return log.at(offset), None
    if archive.manifest and is_stored(world, prefixes, archive.manifest):
        for chunk, is_aborted in archive.manifest.blocks:
            if chunk.offset == offset and is_stored(world, prefixes, chunk):
                return chunk.record, is_aborted
    return None, None


def served(world, cluster, offset):
    return read(world, (cluster.raft.prefix, *cluster.raft.former), cluster.raft.archive, cluster.log, offset)


def check(world):
    for cluster in world.clusters:
        shares = len(world.clusters) > 1 and (cluster.raft.former or not is_owner(world, cluster))
        for offset, record, outcome in cluster.owed:
            found, is_aborted = served(world, cluster, offset)
            if found != record and not (shares and offset < cluster.own_from):
                raise Broken(f"kept: offset {offset} of cluster {cluster.id} reads {found}, not {record}")
            if is_aborted is not None and outcome and is_aborted != (outcome == ABORT):
                raise Broken(f"isolated: offset {offset} ended with {outcome}")
        prefixes = cluster.raft.prefix, *cluster.raft.former
        if not (shares or all(is_stored(world, prefixes, each) for each in cluster.raft.archive.objects())):
            raise Broken(f"kept: the archive of cluster {cluster.id} lacks an object")
        if first_offset(cluster.raft.archive, cluster.log) < cluster.deleted:
            raise Broken(f"deleted: records below {cluster.deleted} are served again")
        for point in () if shares or not is_owner(world, cluster) else points_in(world, cluster.raft.prefix):
            if point.number >= cluster.raft.floor:
                check_point(world, (cluster.raft.prefix, *point.former), point)


def check_point(world, prefixes, point):
    for offset, record, outcome in point.owed:
        found, _ = read(world, prefixes, point.newest_archive, point.log, offset)
        if found != record:
            raise Broken(f"restorable: point {point.number} lacks offset {offset}")
        if record[1] == OPEN:  # a restore aborts what is undecided, also where only the archive will be left
            archived = point.newest_archive.manifest.blocks if point.newest_archive.manifest else ()
            if any(chunk.offset == offset and flag != (outcome != COMMIT) for chunk, flag in archived):
                raise Broken(f"restorable: point {point.number} tears the transaction at {offset}")
