"""Backup to a bucket, and restore from it. A broker without a bucket does not import this package.

A *backup* stores one *restore point*. A point contains the cluster's state and an *entry* for each partition, which
lists the objects that contain the partition's batches. A backup has three stages:

1. The controller collects an *offset snapshot*, which is the end offset of each log in the new point.
2. Each leader uploads the batches below these offsets that are not in the bucket yet, and returns the new entries.
3. The controller stores the point. The point is *whole* if the snapshot is consistent and every upload is complete.
   Otherwise it is *partial*.

A *sweep* is the garbage collection of old points. The backup before a sweep *repacks*, which means that it replaces the
objects that mix live and deleted records, so that a later sweep can delete them. A tiered partition also has an
*archive* of its older records in the bucket, and a *seal* extends that archive. docs/internals/design-backup.md gives
the reasons for this design.

Modules
-------
- `backup` builds the components for one broker. They share a `context`, and `methods` defines their remote calls.
- On the controller, `scheduler` decides when a backup begins. `on_demand`, `early_backups` and `shutdown` request extra
  backups. `runner` takes a backup, using `offset_snapshot` and `points`. `sweep` deletes old points, whose age is
  measured by `running_time`.
- Also on the controller, `prefix_copier` copies archives from former prefixes, and `audit` finds lost objects. Both
  report to `lost_objects`. `prefix` decides whether the cluster may move to another prefix.
- On every broker, `participant` serves the controller's calls. `uploader` reads `pieces` of the logs as `planner`
  decides, and `sender` stores them. `pins` and `unsaved` delay compaction. `repair` rebuilds a lost chunk of an
  archive, and `damage` and `skipping` let an upload continue past a damaged batch. `shutdown_reporter` asks whether the
  broker may shut down, and `overlaps` warns if deleting a former prefix could delete the current one.
- `layout` defines the object formats. `store` is the interface of a bucket, and `opening` chooses between its
  implementations, `cloud` and `folder`.
- `archive` implements the archives, and `restore` reads points back.
"""
