"""The rules of tiered storage, which the broker's code names by number. They keep four promises:

kept        An acknowledged record is read back unchanged until a user or retention deletes it. An unclean election may
            lose only records that are not sealed. The offset of a kept record is never given out again.
deleted     No record below an acknowledged DeleteRecords is served.
isolated    An archive calls a record aborted exactly if its transaction was aborted.
restorable  Every kept restore point has all its records, and tears no transaction.

`tiering_model.py` shows that each of the `SAFETY_RULES` is needed. The others need bytes or clocks, so only tests of
real brokers have them. A rule keeps its number, so the numbers have gaps. A rule with several claims has a letter
for each, and the model uses the same letters where it takes a rule out in parts.
"""

DATA_RULES = {
    "T1": (
        "Local records are offloaded only below the committed end of the archive, because the bucket then "
        "has their only copy."
    ),
    "T2a": (
        "A seal refers only to objects that were just read back and match their CRC, because an object may "
        "have been lost since an earlier backup stored it."
    ),
    "T2b": (
        "A chunk that turns out to be missing or damaged during a seal is uploaded again, so that its "
        "records can still be sealed."
    ),
    "T2c": (
        "During a seal, a read error counts as a loss only if it shows that the object is missing or "
        "damaged. After any other error, the object may still be intact."
    ),
    "T3a": (
        "A seal ends at or below the last stable offset, so that the outcome of every sealed transaction is "
        "known."
    ),
    "T3b": (
        "A seal uses the last stable offset from the moment when the backup read the high watermark. With a "
        "later value, the restore point could miss a commit marker, and a restore would bring back only part "
        "of the transaction."
    ),
    "T4a": (
        "A seal is valid only in the leader epoch that made it. Otherwise a deposed leader could replace its "
        "successor's records."
    ),
    "T4b": (
        "A trim is valid only in the leader epoch that made it. Otherwise a deposed leader could delete its "
        "successor's records."
    ),
    "T5a": (
        "If a new leader's log ends below the archive's end, the log restarts at the archive's end, so that "
        "no sealed offset is assigned twice."
    ),
    "T5b": (
        "A new leader's log also restarts if it has a different leader epoch at the archive's end, because "
        "the log has then diverged from the archive."
    ),
    "T5c": (
        "After a recovery, the log also restarts if the batch at the archive's end has a different CRC, "
        "because two copies of a disk can use the same leader epochs for different records."
    ),
    "T5d": (
        "Before a log restarts, records that may be missing from the archive are copied to a `-stray` "
        "folder, so that the restart does not destroy them."
    ),
    "T6a": (
        "A tiered partition's new start offset is committed to the metadata log before the local log "
        "follows, so that no restart or election can undo the deletion."
    ),
    "T6b": (
        "The start offset never decreases, even if a seal from before the trim commits later. Otherwise "
        "deleted records would come back."
    ),
    "T6c": (
        "A trim beyond the archive's end empties the archive and moves its end to the new start offset, so "
        "that the metadata log also records the deletion of unsealed records."
    ),
    "T6d": (
        "DeleteRecords responds only after the local start has followed the trim, so that no deleted record "
        "is served after the response."
    ),
    "T7a": (
        "Enabling or disabling tiering raises the topic's leader epochs, so that a seal in flight becomes "
        "invalid and cannot bring deleted records back."
    ),
    "T7b": (
        "Disabling tiering drops the topic's archives, because only a tiered partition can have an archive."
    ),
    "T8a": (
        "The sweep keeps the objects of the archives in every retained restore point, because a restore from "
        "that point needs them."
    ),
    "T8b": (
        "The sweep also keeps the objects of a retained restore point's seals, because those seals extend "
        "the archives after the point is stored."
    ),
    "T8c": (
        "The sweep treats a block as trimmed only if it ends at or below the start offset that the restore "
        "point recorded. Otherwise a later trim would remove records from an older point."
    ),
    "T8d": (
        "The sweep deletes nothing while a manifest or index of a retained restore point is unreadable, "
        "because it cannot tell which objects are still needed."
    ),
    "T9": (
        "A cluster adopts a restore point with seals only if a listing made after the point's creation shows "
        "it as the newest. Otherwise a stalled copy of the cluster could reuse the number of a swept point, "
        "and then delete its local records."
    ),
    "T10a": (
        "If the surviving metadata does not include the newest restore point, `kbroker recover` takes the "
        "archives from that point, because replicas may already have offloaded their records."
    ),
    "T10b": (
        "The recovery also applies that restore point's seals, because the lost metadata log may have "
        "committed them."
    ),
    "T10c": (
        "The recovery looks for the newest restore point under the prefix that the brokers last used, "
        "because the surviving metadata may predate a prefix change."
    ),
    "T10d": (
        "The recovery skips seals from an older leader epoch than the surviving metadata has, because such "
        "seals are no longer valid (rule T4a)."
    ),
    "T10e": (
        "After a recovery with tiered topics, brokers neither write nor delete under the old prefix, because "
        "the original cluster may still be running and have its only copy of records there."
    ),
    "T11a": (
        "A cluster that borrows objects from a former prefix deletes nothing there, because another cluster "
        "may still own that prefix."
    ),
    "T11b": (
        "A cluster with a new prefix keeps borrowing until it has copied its archives' objects, because the "
        "former prefixes have the only copy until then."
    ),
    "T11c": (
        "Borrowing also continues until everything that the oldest retained restore point needs is copied, "
        "so that every retained point can be restored."
    ),
    "T11d": (
        "`kbroker backup now` and `kbroker backup verify` fail for a restore point that still borrows, "
        "because operators rely on their success before deleting a former prefix."
    ),
}
READING_RULES = {
    "T12a": (
        "An offset is too low only if it is below the partition's start offset, because the archive serves "
        "the records from there to the local start. This also applies to share groups, dead letters and "
        "topic restores."
    ),
    "T12b": (
        "Checking whether an offset is too low needs no request to the bucket, because the start offset is "
        "in the cluster's metadata."
    ),
    "T12c": (
        "A follower responds with NOT_LEADER_OR_FOLLOWER to a read between the partition's start offset and "
        "its own local start, because its metadata may not have the latest seal yet."
    ),
    "T12d": (
        "A gap between the archive's end and the local start is logged and skipped without a trim, so that "
        "the records on both sides remain readable."
    ),
    "T13a": (
        "A read takes records, their aborted transactions and their leader epochs from the same source, "
        "either the archive or the local log, because each source describes only its own records."
    ),
    "T13b": (
        "A search by timestamp reads the local log first, and then the archive up to the current local "
        "start, so that it misses no record that was offloaded during the search."
    ),
    "T13c": (
        "A search of the local log starts over if the local start has moved, because the segments that it "
        "was reading may have been deleted."
    ),
    "T15a": (
        "A load continues after the request that started it has ended. Otherwise a bucket that is slower "
        "than `fetch.max.wait.ms` would never deliver any records."
    ),
    "T15b": (
        "The other partitions of a Fetch are served during a load, so that a slow bucket does not delay them."
    ),
    "T15c": (
        "A load starts only while its client is within its quota, so that a client cannot exceed the quota "
        "by starting a load on each of many connections."
    ),
    "T15d": (
        "One memory budget covers all blocks that are being loaded, cached or sent, so that their memory "
        "does not grow with the number of readers."
    ),
    "T15e": (
        "Users take turns loading blocks within the memory budget, so that one user cannot starve the others."
    ),
    "T15f": (
        "Read-ahead has the lowest priority for memory, because no reader is waiting for those blocks yet."
    ),
    "T16a": (
        "A failed load is retried and never skipped, because a consumer would otherwise silently miss "
        "records."
    ),
    "T16b": (
        "A Fetch that needs a missing or damaged object gets KAFKA_STORAGE_ERROR once its wait is over. A "
        "load that is only slow, or that fails for another reason, causes no error in a Fetch."
    ),
    "T16c": (
        "The sweep and `kbroker backup now` report the offsets of lost objects, so that an operator learns "
        "of a loss even if nobody reads those records."
    ),
    "T16d": (
        "No replica offloads records whose objects are known to be lost, because the disks have the last "
        "copy."
    ),
    "T16e": (
        "A lost block, index or manifest is sealed again if the leader's log has all of its untrimmed "
        "offsets, so that the archive is repaired without an operator."
    ),
    "T16f": (
        "A repair never raises the start offset or drops a block, because the operator may still be able to "
        "put the lost object back."
    ),
    "T16g": (
        "No message advises deleting records above the local start, because those records are still on disk."
    ),
}
OPERATING_RULES = {
    "T19a": (
        "Retention by size counts the archive plus the local bytes above the archive's end, so that records "
        "that are in both places count once."
    ),
    "T19b": (
        "An archive that has expired completely is trimmed without a request to the bucket, because its size "
        "and largest timestamp are in the cluster's metadata."
    ),
    "T20a": (
        "A disk above its threshold first offloads sealed segments, regardless of their timestamps, because "
        "their records remain readable from the bucket."
    ),
    "T20b": (
        "Unsealed records of a tiered topic are never deleted to free disk space, because the archive does "
        "not have them. If the bucket stays down, the disk fills up and writes are refused."
    ),
    "T20c": (
        "No record of an untiered topic is deleted to make room for the tiered logs of any broker on the "
        "volume, even if the volume fills up. Otherwise a bucket outage would delete records of topics that "
        "do not use tiering."
    ),
    "T20d": (
        "Metrics and alerts report stalled sealing, borrowing and failed reads, so that an operator can act "
        "on them."
    ),
    "T21a": (
        "The backup does not upload a sealed chunk again, except under rule B5 or after a loss. The archive "
        "keeps the original chunk, so a new upload would save no space."
    ),
    "T21b": (
        "An upload skips a damaged local batch only if an operator has chosen to discard that batch, because "
        "skipping it loses records. Otherwise the upload takes the batch from the bucket, or waits for its "
        "repair from a replica."
    ),
    "T22": (
        "A follower that restarts its log gets the producer state below the local start from its leader. "
        "Otherwise, after becoming leader, it would store a producer's late retry as a new batch."
    ),
    "T25a": (
        "Tiering requires its feature level on every broker, because an older version's sweep would delete "
        "the archives."
    ),
    "T25b": (
        "Tiering requires a bucket on every broker, because any broker may have to seal or read an archive."
    ),
    "T25c": (
        "Restore points with archives use format 2, which older versions refuse, because those versions "
        "would restore only the local logs."
    ),
    "T25d": (
        "Any live broker can forbid new tiered topics. Restored topics are exempt, because they may not fit "
        "on the disks."
    ),
    "T25e": (
        "A broker without a bucket does not import the tiering modules, so that it does not pay for an "
        "unused feature."
    ),
    "T25f": (
        "Tiering adds no bucket request for an untiered topic, so that the topic's backup costs no more than "
        "without tiering."
    ),
}
MISTAKE_RULES = {
    "T27a": (
        "The prefix changes only when all live brokers are configured with the new one, because the "
        "controller may be the one broker with a typo."
    ),
    "T27b": (
        "A cluster may return to a prefix that it has left since its last restore or recovery, if it wrote "
        "the newest restore point there. A newer point from another writer means that another cluster, or a "
        "copy of this one, has used the prefix."
    ),
    "T28a": (
        "A cluster with a tiered topic writes nothing to a prefix that has lost the last restore point and "
        "the manifests, because the prefix may be an empty mount point."
    ),
    "T28b": (
        "An emptied prefix or a missing bucket counts as the loss of all archives, because followers keep "
        "their local copies only for a committed loss."
    ),
    "T31a": (
        "A leader offloads only segments whose objects it has just found in the bucket, because a seal "
        "proves only that the bucket once had them. Rule T31c is the only exception."
    ),
    "T31b": (
        "Local retention also requires that the newest restore point under the prefix is the cluster's own "
        "newest point. Otherwise the prefix may have been emptied, or taken over by another cluster."
    ),
    "T31c": (
        "During a bucket outage, a disk above its threshold may offload any sealed segment that has no known "
        "loss, because a disk that is filling up cannot wait for the outage to end."
    ),
    "T32a": (
        "After a recovery, the loss of a partition's only replica or a log restart, the leader continues "
        "from the partition's end offset in the newest restore point, so that no offset in that point is "
        "assigned twice. Only an operator can waive this rule."
    ),
    "T32b": (
        "The restore point's end offset is committed to the metadata log before the local log changes, so "
        "that the next leader knows the offset if this leader fails."
    ),
    "T32c": (
        "No seal ends with the offset gap that rule T32a leaves. The lost log may still come back, for "
        "example on a volume that is mounted late, and would then lose its records to the gap."
    ),
    "T32d": (
        "Before it serves clients, a leader rewrites any lost markers of sealed transactions from the "
        "archive, so that the log and the archive agree on each transaction's outcome."
    ),
}
RULES = {**DATA_RULES, **READING_RULES, **OPERATING_RULES, **MISTAKE_RULES}
SAFETY_RULES = {number.rstrip("abcde") for number in DATA_RULES}  # the numbers without their letters
