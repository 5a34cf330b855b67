"""A secured broker hides its existing data from other users, and takes no access from its own user and group."""

import errno
import os
import shutil
import stat
from contextlib import contextmanager
from pathlib import Path

import pytest

from kbroker.cli.serving.permissions import hide_existing_data
from kbroker.testing import Broker
from tests.support.owners import needs_root

BROKER, BACKUP, STRANGER = 61001, 61002, 61003  # user and group ids
WARNING = "other local users can read existing data"


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    data = tmp_path_factory.mktemp("written") / "data"
    with Broker(data_dir=data) as broker:
        for topic in "orders", "secret.prices", "deleted":
            broker.produce(topic, "secret")
        broker.delete_topic("deleted")
    shutil.copytree(data / "orders-0", data / f"on-its-way-0.{'0' * 32}.0.0.1.1.1.74-trash")
    for name in "flush-journal.0", "flush-journal.1":
        (data / name).write_text("secret")
    return data


@pytest.fixture
def data(written, tmp_path, monkeypatch):
    """An unsecured broker's data directory, as a relative path that every user can reach."""
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    shutil.copytree(written, "data", ignore=shutil.ignore_patterns("*.reserve"))
    for path in everything_in(Path("data")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    return Path("data")


def everything_in(folder):
    return [folder, *folder.rglob("*")]


def give(data, uid, gid, folder_mode=0o755):
    for path in everything_in(data):
        os.chown(path, uid, gid)
        path.chmod(folder_mode if path.is_dir() else 0o644)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@contextmanager
def acting_as(uid, *groups):
    before = os.getegid(), os.getgroups()
    os.setgroups(groups)
    os.setegid(uid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(before[0])
        os.setgroups(before[1])


def share_readable_by(data, uid, *groups):
    """Return which share of the files with records or metadata a user can read."""
    secrets = [path for path in everything_in(data) if path.is_file() and is_secret(path)]
    assert len(secrets) > 5
    with acting_as(uid, *groups):
        return sum(os.access(path, os.R_OK, effective_ids=True) for path in secrets) / len(secrets)


def is_secret(path):
    return path.parent.name != "data" or path.name.startswith("flush-journal")


def test_the_directory_of_the_broker_needs_only_one_change(data, caplog):
    caplog.set_level("INFO")
    (data / "lost+found").mkdir()
    (data / "notes.txt").touch()
    expected = {path: mode_of(path) for path in everything_in(data)} | {data: 0o750}

    hide_existing_data(str(data))
    hide_existing_data(str(data))

    assert expected == {path: mode_of(path) for path in everything_in(data)}
    assert (1, False) == (caplog.text.count("existing data hidden"), WARNING in caplog.text)


def test_a_directory_without_data_is_left_alone(data):
    (data / "meta.properties").unlink()

    hide_existing_data(str(data))
    hide_existing_data("missing")

    assert 0o755 == mode_of(data)


@pytest.mark.parametrize("mode, other", [(0o1777, "notes.txt"), (0o755, "website/index.html")])
def test_a_shared_directory_stays_open_for_its_other_files(data, mode, other):
    data.chmod(mode)
    (data / other).parent.mkdir(exist_ok=True)
    (data / other).touch()
    others = [data, (data / other).parent, data / other]
    before = [mode_of(path) for path in others]

    hide_existing_data(str(data))

    assert before == [mode_of(path) for path in others]
    assert {0o750} == {mode_of(data / name) for name in ("orders-0", "secret.prices-0", "cluster")}


@pytest.mark.slow  # CI runs only the slow tests as root
@needs_root
@pytest.mark.parametrize("starter", [BROKER, 0], ids=["broker", "root"])
@pytest.mark.parametrize(
    "directory, group, groups",
    [
        ((BROKER, BROKER, 0o755), BROKER, []),
        ((BROKER, 0, 0o755), BROKER, []),
        ((0, 0, 0o777), BROKER, []),
        ((0, BACKUP, 0o777), BACKUP, []),
        ((0, BACKUP, 0o2775), BACKUP, [BACKUP]),
        ((BROKER, BACKUP, 0o2755), BACKUP, []),
    ],
    ids=["own", "group root", "emptyDir", "writable only as other", "fsGroup", "setgid for a backup tool"],
)
def test_only_strangers_lose_access(data, caplog, starter, directory, group, groups):
    uid, gid, mode = directory
    give(data, BROKER, group, mode & stat.S_ISGID | 0o755)
    os.chown(data, uid, gid)
    data.chmod(mode)
    before = {path: mode_of(path) & ~0o007 for path in everything_in(data)}
    assert 1 == share_readable_by(data, STRANGER)

    with acting_as(starter, *groups):
        hide_existing_data(str(data))

    readers = [(BROKER, *groups), (BACKUP, group), (STRANGER,)]
    assert [1, 1, 0] == [share_readable_by(data, *reader) for reader in readers]
    assert before == {path: mode_of(path) & ~0o007 for path in everything_in(data)}
    assert WARNING not in caplog.text
    with acting_as(BROKER, *groups):
        (data / "new-0").mkdir()


@pytest.mark.slow  # CI runs only the slow tests as root
@needs_root
def test_the_files_of_a_former_user_cause_a_warning_whose_advice_works(data, caplog):
    give(data, BROKER + 100, BROKER, 0o2775)

    with acting_as(BROKER):
        hide_existing_data(str(data))
    assert "make the broker's user the owner of the data directory and its files" in caplog.text

    caplog.clear()
    give(data, BROKER, -1, 0o2775)
    with acting_as(BROKER):
        hide_existing_data(str(data))
    assert (0, False) == (share_readable_by(data, STRANGER), WARNING in caplog.text)


def test_links_are_not_followed_except_to_the_directory_itself(data, caplog):
    data.chmod(0o1777)
    Path("elsewhere").mkdir()
    Path("elsewhere").chmod(0o755)
    for name in "linked-0", "linked-1":
        (data / name).symlink_to("../elsewhere")
    Path("link").symlink_to("data")

    hide_existing_data("link")

    assert (0o755, 0o750) == (mode_of(Path("elsewhere")), mode_of(data / "orders-0"))
    assert WARNING not in caplog.text


@pytest.mark.slow  # CI runs only the slow tests as root
@needs_root
def test_files_of_a_former_user_that_are_hidden_already_cause_no_warning(data, caplog):
    give(data, BROKER + 100, BROKER, 0o2770)
    for path in everything_in(data):
        path.chmod(mode_of(path) & ~0o007)
    data.chmod(0o2775)

    with acting_as(BROKER):
        hide_existing_data(str(data))

    assert WARNING not in caplog.text


@pytest.mark.parametrize("fails", [True, False], ids=["refused", "ignored"])
def test_a_file_system_without_modes_causes_one_warning(data, caplog, monkeypatch, fails):
    def fchmod(fd, mode):
        if fails:
            raise OSError(errno.ENOTSUP, "Operation not supported")

    caplog.set_level("INFO")
    monkeypatch.setattr(os, "fchmod", fchmod)

    hide_existing_data(str(data))

    assert (1, False) == (caplog.text.count(WARNING), "existing data hidden" in caplog.text)
