"""A folder as a bucket, and the URLs of all buckets."""

import os

import pytest

from kbroker import is_compiled
from kbroker.bucket import folder, opening
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.store import BucketRefused
from kbroker.config.bucket_url import parse_bucket_url
from tests.support.bucket_contract import check_contract
from tests.support.memory_bucket import MemoryBucket


def bucket_in(path):
    return open_bucket(parse_bucket_url(f"file://{path}"))


def test_a_folder_and_the_bucket_of_tests_keep_the_same_promises(tmp_path):
    check_contract(bucket_in(tmp_path / "with spaces?"))
    check_contract(MemoryBucket())


@pytest.mark.parametrize("operation", ["put", "create"])
def test_an_object_is_synced_completely_before_it_is_named_and_its_folder_is_synced_afterwards(
    tmp_path, monkeypatch, operation
):
    path, synced = tmp_path / "object", []

    def record_sync(descriptor):
        status = os.fstat(descriptor)
        synced.append(
            ("folder" if os.path.samestat(status, tmp_path.stat()) else status.st_size, path.exists())
        )

    monkeypatch.setattr(os, "fsync", record_sync)

    getattr(bucket_in(tmp_path), operation)("object", b"12345")

    assert [(5, False), ("folder", True)] == synced[-2:]


def test_nothing_is_written_below_a_folder_that_is_not_mounted(tmp_path):
    bucket = bucket_in(tmp_path / "mount" / "backup")

    for request in (lambda: bucket.put("a", b""), lambda: bucket.get("a"), lambda: list(bucket.list())):
        with pytest.raises(BucketRefused, match=r"there is no folder .*/mount: mount or create it"):
            request()

    assert [] == list(tmp_path.iterdir())


def test_a_file_that_a_crash_left_unfinished_is_not_listed_and_goes_with_a_later_deletion(tmp_path):
    bucket = bucket_in(tmp_path)
    bucket.put("a", b"a")
    old, new = tmp_path / folder.UNFINISHED / "old", tmp_path / folder.UNFINISHED / "new"
    old.touch()
    new.touch()
    os.utime(old, (0, 0))

    assert ["a"] == [each.name for each in bucket.list()]
    bucket.delete(["a"])

    assert (False, True) == (old.exists(), new.exists())


def test_a_cloud_without_its_library_names_the_extra(monkeypatch):
    monkeypatch.setattr(opening, "find_spec", lambda name: None)

    # The compiled build is installed from a wheel, and the sources from the clone.
    package = r"'kbroker\[bucket\] @ file:.*\.whl'" if is_compiled() else r"(-e )?'\.\[bucket\]'"

    with pytest.raises(BucketRefused, match=f"pip install {package}"):
        open_bucket(parse_bucket_url("gs://backups/prod"))


@pytest.mark.parametrize(
    "written, meant",
    [
        (" S3://backups//prod/eu/ ", "s3://backups/prod/eu"),
        ("gs://backups/", "gs://backups"),
        ("file://localhost/mnt/backups/", "file:///mnt/backups"),
    ],
)
def test_a_url_has_one_spelling(written, meant):
    assert meant == str(parse_bucket_url(written))


@pytest.mark.parametrize(
    "written, fix",
    [
        ("/mnt/backups", "file:///FOLDER"),
        ("backups/prod", "gs://BUCKET/PREFIX"),
        ("file://mnt/backups", "three slashes"),
        ("gcs://backups", "use gs://"),
        ("https://id:SECRET@s3.example/backups", "AWS_ENDPOINT_URL"),
        ("s3://minio:9000/backups", "AWS_ENDPOINT_URL"),
        ("s3://id:SEC/RET@backups/prod", "must not contain credentials"),
        ("az://backups/prod?sig=SECRET", "must not contain credentials"),
        ("s3:///prod", "a bucket name"),
        ("s3://backups/a/../b", "must not contain '.' or '..'"),
        ("s3://backups/größe", "ASCII"),
    ],
)
def test_a_wrong_url_names_the_fix_and_repeats_no_key(written, fix):
    with pytest.raises(ValueError) as refusal:
        parse_bucket_url(written)

    assert fix in str(refusal.value)
    assert "SEC" not in str(refusal.value)


def test_prefixes_overlap_if_one_lies_within_the_other():
    prod = parse_bucket_url("s3://backups/prod")
    others = [
        "s3://backups/prod/",
        "s3://backups",
        "s3://backups/prod/2",
        "s3://backups/prod-2",
        "gs://backups/prod",
    ]

    assert [True, True, True, False, False] == [prod.overlaps(parse_bucket_url(each)) for each in others]


def test_a_listing_after_a_name_has_only_later_ones(tmp_path):
    bucket = bucket_in(tmp_path / "backup")
    for name in ("points/1", "points/2", "points/3"):
        bucket.put(name, b"")

    assert ["points/3"] == [each.name for each in bucket.list("points", after="points/2")]
