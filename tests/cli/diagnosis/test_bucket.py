"""The doctor's probe of a bucket, on stores in memory that each break one promise."""

import time
from collections import defaultdict
from itertools import islice, pairwise

import pytest

from kbroker.bucket.store import BucketRefused, BucketUnavailable, Listed, ObjectMissing, ObjectProtected
from kbroker.cli.diagnosis import bucket as probing
from kbroker.cli.diagnosis.bucket import probe
from tests.support.memory_bucket import MemoryBucket

OTHERS = {"points/1": b"of a cluster", "probes/other": b"of another doctor"}


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(probing, "LARGE_BYTES", 1000)
    monkeypatch.setattr(probing, "PAGE_OBJECTS_USUAL", 10)


class Sound(MemoryBucket):
    def __init__(self, url="file:///memory"):
        super().__init__(url, dict(OTHERS))


class IgnoresConditions(Sound):
    def create(self, name, data):
        return not self.put(name, data)


class LimitsSizes(Sound):
    def put(self, name, data):
        if len(data) >= probing.LARGE_BYTES:
            raise BucketRefused("too large: raise the limit")
        super().put(name, data)


class RefusesRangesAcrossTheEnd(Sound):
    def get(self, name, at=0, size=None):
        data = super().get(name, at, size)
        return data if size in (None, len(data)) else b""


class RepeatsTheLastByte(Sound):
    def get(self, name, at=0, size=None):
        return super().get(name, at, size) or b"x"


class HidesAbsence(Sound):
    def get(self, name, at=0, size=None):
        try:
            return super().get(name, at, size)
        except ObjectMissing:
            raise BucketRefused("access is denied: check the keys") from None


class ListsNoSizes(Sound):
    def list(self, folder="", after=""):
        return (Listed(each.name, 0) for each in super().list(folder, after=after))


class ListsNothingAfterAName(Sound):
    def list(self, folder="", after=""):
        return iter(()) if after else super().list(folder)


class RefusesToListAfterAName(Sound):
    def list(self, folder="", after=""):
        if after:
            raise BucketRefused("not supported: use another store")
        return super().list(folder)


class ListsOnePage(Sound):
    def list(self, folder="", after=""):
        return islice(super().list(folder, after=after), probing.PAGE_OBJECTS_USUAL)


class KeepsTheFirstBytes(Sound):
    def put(self, name, data):
        self.create(name, data)


class LosesTheFirstResponse(Sound):
    def create(self, name, data):
        super().create(name, data)
        raise BucketUnavailable("no response: try again")


def faults_of(bucket):
    return [(each.check, each.status) for each in probe(bucket, "x", pages=True) if each.status != "ok"]


def test_a_sound_store_suits_both_and_keeps_only_the_objects_of_others():
    bucket = Sound()

    assert ([], OTHERS) == (faults_of(bucket), bucket.objects)
    assert all(name.startswith("probes/x") for kind, name in bucket.requests if kind != "list")


@pytest.mark.parametrize(
    "store, check, status",
    [
        (LosesTheFirstResponse, "create", "failed"),
        (IgnoresConditions, "create twice", "failed"),
        (LimitsSizes, "write", "failed"),
        (RefusesRangesAcrossTheEnd, "ranges", "failed"),
        (RepeatsTheLastByte, "range beyond end", "warning"),
        (HidesAbsence, "missing key", "warning"),
        (ListsNoSizes, "list", "failed"),
        (ListsNothingAfterAName, "list after", "failed"),
        (KeepsTheFirstBytes, "overwrite", "warning"),
        (ListsOnePage, "pages", "failed"),
    ],
)
def test_a_broken_promise_is_found_and_the_objects_are_deleted(store, check, status):
    bucket = store()

    assert [(f"bucket {check}", status), ("bucket suits", status)] == faults_of(bucket)
    assert OTHERS == bucket.objects


@pytest.mark.parametrize(
    "error, faults",
    [
        (ObjectProtected, [("bucket delete", "warning")]),
        (
            BucketRefused,
            [("bucket delete", "failed"), ("bucket cleanup", "warning"), ("bucket suits", "failed")],
        ),
    ],
)
def test_objects_that_cannot_be_deleted_are_reported(error, faults):
    def refuse(names):
        raise error("refused")

    bucket = Sound()
    bucket.delete = refuse

    assert faults == faults_of(bucket)


def test_a_store_that_lists_only_from_the_start_suits_both_with_a_warning():
    assert [("bucket list after", "warning")] == faults_of(RefusesToListAfterAName())


def test_an_interrupted_probe_deletes_its_objects():
    findings = probe(bucket := Sound(), "x")
    next(findings)

    findings.close()

    assert OTHERS == bucket.objects


def test_no_name_in_a_cloud_is_changed_twice_within_a_second(monkeypatch):
    bucket, slept, changes = Sound("gs://memory"), [], defaultdict(list)
    monkeypatch.setattr(probing, "time", type(time)("time"))
    probing.time.sleep, probing.time.monotonic = slept.append, lambda: sum(slept)
    bucket.before = lambda kind, name: kind in ("get", "list") or changes[name].append(sum(slept))

    assert [] == faults_of(bucket)
    assert 1 < min(b - a for times in changes.values() for a, b in pairwise(times))


def test_pages_need_a_bucket(cli):
    assert "--bucket-pages needs --bucket URL" in cli("doctor", "--bucket-pages", code=2).err
