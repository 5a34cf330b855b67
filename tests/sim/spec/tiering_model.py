"""An exhaustive model of rules T1 to T11: one partition, its backup, its archive, and their faults.

Simplified: replication commits a write at once, a chunk holds one record, a manifest lists its blocks without indexes,
a sweep is one step, and Raft is one state that all brokers see. A deposed leader's seals and trims still arrive late.
Not modelled: readers, caches, packs, producer state, partial points, and the loss of an object after its read-back.
"""

from __future__ import annotations

from collections import deque

from tests.sim.spec.promise import Broken
from tests.sim.spec.tiering_state import (
    ABORT,
    COMMIT,
    OPEN,
    PLAIN,
    RECOVERED,
    UNCLEAN,
    Archive,
    Chunk,
    Cluster,
    Log,
    Manifest,
    Point,
    Raft,
    World,
    change,
    check,
    first_offset,
    is_owner,
    is_stored,
    points_in,
    put,
    served,
    spend,
)


class Model:
    """Yields each possible step with the world after it. `without` names a part of a rule, as in `test_tiering.py`."""

    def __init__(self, without=""):
        self.without = without

    def has(self, rule):
        return rule != self.without

    def steps(self, world):
        for cluster in world.clusters:
            for part in (
                self.writes,
                self.deletions,
                self.rounds,
                self.sweeps,
                self.elections,
                self.disasters,
            ):
                for label, after in part(world, cluster):
                    yield (f"cluster {cluster.id}: {label}" if cluster.id else label), after

    # -- producers, deletions and configs

    def append(self, cluster, kind):
        offset, record = cluster.log.end, (cluster.raft.epoch, kind, cluster.id)
        if any(each[0] == offset for each in cluster.owed):
            raise Broken(f"kept: offset {offset} is given out again")
        owed = cluster.owed
        if kind in (COMMIT, ABORT):
            owed = tuple((o, r, outcome or (kind if r[1] == OPEN else None)) for o, r, outcome in owed)
        return cluster._replace(
            log=Log(cluster.log.start, (*cluster.log.records, record)), owed=(*owed, (offset, record, None))
        )

    def writes(self, world, cluster):
        budget = world.budget
        if budget.writes:
            yield "write", put(spend(world, "writes"), self.append(cluster, PLAIN))
        if any(r[1] == OPEN and not outcome for _, r, outcome in cluster.owed):
            for kind in (COMMIT, ABORT):
                yield kind, put(world, self.append(cluster, kind))
        elif budget.transactions:
            yield "write in a transaction", put(spend(world, "transactions"), self.append(cluster, OPEN))

    def deletions(self, world, cluster):
        budget, raft, log = world.budget, cluster.raft, cluster.log
        limit = raft.archive.end  # rule T1
        if not self.has("T1") and cluster.backup and cluster.backup[1].seal:
            limit = cluster.backup[1].seal.end
        for offset in range(log.start + 1, min(limit, log.end) + 1):
            yield (
                f"delete local records below {offset}",
                put(world, cluster._replace(log=log.cut_before(offset))),
            )

        for offset in (
            range(first_offset(raft.archive, log) + 1, log.end + 1)
            if budget.trims and not cluster.trim
            else ()
        ):
            asked = cluster._replace(owed=tuple(each for each in cluster.owed if each[0] >= offset))
            if raft.is_on and (self.has("T6a") or offset <= raft.archive.end):
                asked = asked._replace(trim=(raft.epoch, offset, False))
            else:
                asked = asked._replace(log=log.cut_before(offset), deleted=offset)
            yield f"DeleteRecords {offset}", put(spend(world, "trims"), asked)
        if cluster.trim:
            epoch, offset, is_applied = cluster.trim
            if epoch != raft.epoch and (is_applied or self.has("T4b")):
                yield "the trim fails", put(world, cluster._replace(trim=None))
            elif not is_applied:
                trimmed = change(cluster, archive=raft.archive.trimmed(offset))
                yield "commit the trim", put(world, trimmed._replace(trim=(epoch, offset, True)))
            else:
                responded = cluster._replace(
                    trim=None, log=log.cut_before(offset), deleted=max(cluster.deleted, offset)
                )
                yield "answer DeleteRecords", put(world, responded)

        if budget.switches:
            switched = change(
                cluster, is_on=not raft.is_on, archive=Archive(), epoch=raft.epoch + self.has("T7")
            )
            switched = switched._replace(owed=tuple(each for each in cluster.owed if each[0] >= log.start))
            yield f"switch tiering {'off' if raft.is_on else 'on'}", put(spend(world, "switches"), switched)

    # -- one backup

    def rounds(self, world, cluster):
        raft, stored = cluster.raft, points_in(world, cluster.raft.prefix)
        if cluster.late:
            yield (
                "a late point arrives",
                put(self.created(world, cluster, cluster.late) or world, cluster._replace(late=None)),
            )
        if cluster.backup is None:
            if stored and stored[-1].token in raft.begun:
                yield (
                    f"adopt point {stored[-1].number}, found in the bucket",
                    put(world, self.adopted(cluster, stored[-1])),
                )
            elif world.budget.rounds and is_owner(world, cluster):
                token = cluster.id, world.budget.rounds
                point = Point(
                    raft.newest + 1,
                    token,
                    raft.epoch,
                    cluster.log,
                    raft.archive,
                    raft.is_on,
                    cluster.owed,
                    raft.former,
                )
                begun = change(cluster, begun=raft.begun | {token})._replace(backup=("upload", point))
                yield f"offset snapshot for point {point.number}", put(spend(world, "rounds"), begun)
            return
        step, point = cluster.backup
        if world.budget.crashes:
            late = point if step == "create" else cluster.late
            yield (
                "the controller fails",
                put(spend(world, "crashes"), cluster._replace(backup=None, late=late)),
            )
        if step == "upload":
            yield "upload", self.uploaded(world, cluster, point, stored[-1].entry if stored else ())
        elif step == "seal":
            yield from self.seals(world, cluster, point)
        elif step == "create":
            after = self.created(world, cluster, point)
            yield (
                f"create point {point.number}",
                put(after or world, cluster._replace(backup=after and ("adopt", point))),
            )
        elif (stored and stored[-1] == point) or not self.has("T9"):  # rule T9
            yield (
                f"adopt point {point.number}",
                put(world, self.adopted(cluster, point)._replace(backup=None)),
            )
        else:
            yield "give the point up", put(world, cluster._replace(backup=None))

    def uploaded(self, world, cluster, point, before):
        """The entry mirrors the local log, as without tiering. It is uploaded anew if the log has changed (rule B5)."""
        kept = tuple(each for each in before if each.offset >= point.log.start)
        if kept and (kept[0].offset > point.log.start or kept[-1].record != point.log.at(kept[-1].offset)):
            kept = ()
        offsets = range(point.log.start + len(kept), point.log.end)
        new = tuple(Chunk(point.number, cluster.id, offset, point.log.at(offset)) for offset in offsets)
        world = world._replace(objects=world.objects | {(cluster.raft.prefix, each) for each in new})
        return put(world, cluster._replace(backup=("seal", point._replace(entry=kept + new))))

    def seals(self, world, cluster, point):
        yield "seal nothing", put(world, cluster._replace(backup=("create", point)))
        archive, prefixes = point.archive, (cluster.raft.prefix, *cluster.raft.former)
        if not point.is_on or (archive.manifest and not is_stored(world, prefixes, archive.manifest)):
            return
        log = point.log if self.has("T3b") else cluster.log
        limit = min(log.stable() if self.has("T3a") else log.end, point.log.end)  # rule T3
        base = max(archive.end, point.log.start)
        earlier = archive.manifest.blocks if archive.manifest else ()
        for end in range(base + 1, limit + 1):
            chunks = [each for each in point.entry if base <= each.offset < end]
            if self.has("T2") and not all(is_stored(world, prefixes[:1], each) for each in chunks):  # rule T2
                yield "the read-back fails: upload anew", self.uploaded(world, cluster, point, ())
                return
            new = [(each, each.record[1] == OPEN and log.outcome(each.offset) == ABORT) for each in chunks]
            blocks = (*(each for each in earlier if each[0].offset >= archive.start), *new)
            manifest = Manifest(point.number, cluster.id, blocks)
            seal = Archive(archive.start if earlier else base, end, chunks[-1].record[0], manifest)
            after = world._replace(objects=world.objects | {(cluster.raft.prefix, manifest)})
            yield (
                f"seal up to {end}",
                put(after, cluster._replace(backup=("create", point._replace(seal=seal)))),
            )

    def created(self, world, cluster, point):
        if all(each.number != point.number for each in points_in(world, cluster.raft.prefix)):
            return world._replace(points=world.points | {(cluster.raft.prefix, point)})

    def adopted(self, cluster, point):
        raft = cluster.raft
        if point.number != raft.newest + 1 or point.token not in raft.begun:
            return cluster
        archive = raft.archive
        if point.seal and raft.is_on and (point.epoch == raft.epoch or not self.has("T4a")):  # rule T4
            archive = point.seal.trimmed(archive.start) if self.has("T6b") else point.seal
        return change(cluster, newest=point.number, token=point.token, begun=frozenset(), archive=archive)

    # -- the sweep, and borrowed objects

    def named_by(self, point, raft):
        needed = set(point.entry)
        if self.has("T8a"):
            needed |= point.archive.objects()
        if point.seal and self.has("T8b"):
            needed |= point.seal.objects()
        if not self.has("T8c"):
            needed -= {
                each for each in needed if isinstance(each, Chunk) and each.offset < raft.archive.start
            } - set(point.entry)
        return needed

    def sweeps(self, world, cluster):
        raft, stored = cluster.raft, points_in(world, cluster.raft.prefix)
        if not stored or not is_owner(world, cluster):
            return
        for floor in (each for each in stored if raft.floor <= each.number <= raft.newest):
            needed, swept = (
                self.named_by(floor, raft),
                (raft.prefix, *(() if self.has("T11a") else raft.former)),
            )
            objects = {
                (p, o)
                for p, o in world.objects
                if p in swept and o.number <= floor.number and o not in needed
            }
            points = {(raft.prefix, each) for each in stored if each.number < floor.number}
            if objects or points:
                after = world._replace(objects=world.objects - objects, points=world.points - points)
                yield f"sweep up to point {floor.number}", put(after, change(cluster, floor=floor.number))
        if raft.former:
            wanted = (stored[0].archive if self.has("T11c") else raft.archive).objects()  # rule T11
            lacking = [each for each in wanted if (raft.prefix, each) not in world.objects]
            for each in sorted((each for each in lacking if is_stored(world, raft.former, each)), key=repr)[
                :1
            ]:
                yield "copy a borrowed object", world._replace(objects=world.objects | {(raft.prefix, each)})
            if len(world.clusters) == 1 and not (lacking and self.has("T11b")):
                left = world._replace(
                    objects=frozenset(each for each in world.objects if each[0] not in raft.former),
                    points=frozenset(each for each in world.points if each[0] not in raft.former),
                )
                yield (
                    "the borrowing ends, and the operator deletes the old prefix",
                    put(left, change(cluster, former=())),
                )

    # -- leaders

    def takes_over(self, cluster):
        """Rule T5: a new leader's log continues the archive, or begins anew at its end."""
        archive, log = cluster.raft.archive, cluster.log
        last = log.at(archive.end - 1)
        is_short = log.end < archive.end and self.has("T5a")
        differs = last and archive.manifest and last[0] != archive.last_epoch and self.has("T5b")
        if is_short or differs:
            return cluster._replace(log=Log(archive.end))
        return cluster._replace(log=log.cut_before(min(archive.start, log.end)))

    def forgiven(self, world, cluster, sealed):
        owed = tuple(
            each for each in cluster.owed if each[0] < sealed or served(world, cluster, each[0])[0] == each[1]
        )
        return cluster._replace(owed=owed, deleted=min(cluster.deleted, cluster.raft.archive.start))

    def elections(self, world, cluster):
        budget, raft = world.budget, cluster.raft
        if budget.clean:
            yield (
                "elect an in-sync replica",
                put(spend(world, "clean"), self.takes_over(change(cluster, epoch=raft.epoch + 1))),
            )
        if budget.lag and cluster.lagging is None:
            yield "a replica falls behind", put(spend(world, "lag"), cluster._replace(lagging=cluster.log))
        if budget.unclean and cluster.lagging is not None:
            elected = self.takes_over(
                change(cluster, epoch=raft.epoch + UNCLEAN)._replace(log=cluster.lagging, lagging=cluster.log)
            )
            yield (
                "unclean election",
                put(spend(world, "unclean"), self.forgiven(world, elected, raft.archive.end)),
            )

    # -- bad days

    def disasters(self, world, cluster):
        budget, raft, stored = world.budget, cluster.raft, points_in(world, cluster.raft.prefix)
        if budget.losses:  # of an object whose records the disks still have
            sealed = raft.archive.objects().union(*(each.newest_archive.objects() for each in stored))
            sealed |= cluster.backup[1].newest_archive.objects() if cluster.backup else set()
            sealed |= cluster.late.newest_archive.objects() if cluster.late else set()
            for each in sorted((each for each in world.objects if each[1] not in sealed), key=repr):
                yield (
                    "the bucket loses an unsealed chunk",
                    spend(world, "losses")._replace(objects=world.objects - {each}),
                )
        if budget.recoveries and cluster.old_raft is None:
            yield "one disk stops following the Raft log", put(world, cluster._replace(old_raft=raft))
        elif budget.recoveries:
            yield "kbroker recover", put(spend(world, "recoveries"), self.recovered(world, cluster, stored))
        if budget.moves and cluster.backup is None and cluster.late is None:
            moved = change(
                cluster, prefix=world.prefixes, former=(raft.prefix, *raft.former), begun=frozenset()
            )
            yield "set a new prefix", put(spend(world, "moves")._replace(prefixes=world.prefixes + 1), moved)
        for point in stored if budget.restores or budget.rehearsals else ():
            if all(is_stored(world, (raft.prefix,), each) for each in point.entry):
                after = world._replace(prefixes=world.prefixes + 1)
                if budget.restores:
                    new = self.restored(world, cluster, point, cluster.id)
                    yield f"lose all disks, restore point {point.number}", put(spend(after, "restores"), new)
                if budget.rehearsals:
                    new = self.restored(world, cluster, point, 1)
                    yield f"rehearse a restore of point {point.number}", put(spend(after, "rehearsals"), new)
        if budget.twins and cluster.backup is None:
            cluster = cluster._replace(own_from=cluster.log.end)
            yield (
                "start a copy of all disks",
                put(put(spend(world, "twins"), cluster), cluster._replace(id=1)),
            )

    def recovered(self, world, cluster, stored):
        old, archive = cluster.old_raft, cluster.old_raft.archive
        if old.prefix != cluster.raft.prefix:  # the brokers' option is newer than the recovered state
            stored = (self.has("T10c") and stored) or points_in(world, old.prefix)
            old = old._replace(prefix=cluster.raft.prefix, former=(old.prefix, *old.former))
        if stored and stored[-1].number > old.newest and self.has("T10a"):  # rule T10
            point = stored[-1]
            takes_seal = point.seal and point.epoch >= old.epoch and self.has("T10b")
            archive = (point.seal if takes_seal else point.archive).trimmed(archive.start)
        raft = old._replace(epoch=old.epoch + RECOVERED, archive=archive)
        new = self.takes_over(cluster._replace(raft=raft, old_raft=None, backup=None, trim=None, deleted=0))
        forgets_unclean = cluster.raft.epoch // UNCLEAN != old.epoch // UNCLEAN
        return self.forgiven(world, new, cluster.raft.archive.end) if forgets_unclean else new

    def restored(self, world, cluster, point, id):
        former = (cluster.raft.prefix, *point.former)
        raft = Raft(
            point.epoch + RECOVERED, point.is_on, point.newest_archive, world.prefixes, former, point.number
        )
        new = self.takes_over(Cluster(id, raft, point.log, owed=point.owed, own_from=point.log.end))
        return (
            self.append(new, ABORT)
            if any(r[1] == OPEN and not outcome for _, r, outcome in new.owed)
            else new
        )


def explore(model, budget):
    """Return all worlds that the budget reaches. Raise Broken with the shortest trace that breaks a promise."""
    first = World(budget)
    came_from, queue = {first: None}, deque([first])
    while queue:
        world = queue.popleft()
        try:
            check(world)
            for label, after in model.steps(world):
                if after not in came_from:
                    came_from[after] = world, label
                    queue.append(after)
        except Broken as broken:
            trace = [str(broken)]
            while came_from[world]:
                world, label = came_from[world]
                trace.insert(0, label)
            raise Broken("; ".join(trace)) from None
    return came_from.keys()
