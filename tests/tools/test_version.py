"""One version names one set of formats, and package, chart, docs and changelog agree on it."""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from kbroker import __version__
from kbroker.cluster import commands
from tests.faults.releases import LAST_RELEASE, home_of
from tools import formats, version

pytestmark = pytest.mark.slow


@pytest.fixture
def clone(tmp_path):
    """A copy of the files that name the version."""
    for file in (*version.MENTIONS, version.CHANGELOG, version.RELEASES):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(version.ROOT / file, tmp_path / file)
    return tmp_path


def versions_in(root):
    return {file: version.mentioned(root, file) for file in version.MENTIONS}


def test_formats_and_feature_level_change_only_with_the_version():
    assert version.recorded_formats() == formats.declared(), (
        f"these are not the formats of {__version__}: raise it with `python -m tools.version NEW`, "
        "or run `python -m tools.version --amend` if it is not released yet"
    )


def test_chart_docs_and_changelog_name_the_version_of_the_package():
    assert {file: {__version__} for file in version.MENTIONS} == versions_in(version.ROOT)
    assert __version__ == version.newest_changes()[0]


def test_the_upgrade_tests_start_from_the_version_before_this_one():
    assert version.previous() == version.current(Path(home_of(LAST_RELEASE))), (
        f"set LAST_RELEASE in {version.RELEASES} to the commit that released {version.previous()}"
    )


def test_the_last_release_is_recorded_as_the_commit_of_main_and_not_of_the_branch(clone):
    def git(*words):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words]
        return subprocess.run(command, cwd=clone, capture_output=True, text=True, check=True).stdout

    git("init", "--initial-branch=main")
    git("commit", "--allow-empty", "--no-gpg-sign", "-m", "Release")
    git("switch", "--create", "next")
    git("commit", "--allow-empty", "--no-gpg-sign", "-m", "Change")

    version.record_last_release(version.released_commit(clone), clone)

    assert git("rev-parse", "main")[:8] == runpy.run_path(clone / version.RELEASES)["LAST_RELEASE"]


class Later(msgspec.Struct, array_like=True, tag="later"):
    broker: int


@pytest.mark.parametrize(
    "name, value, line",
    [
        ("features.LEVEL", 99, "cluster features.LEVEL = 99"),
        ("raft.format.HEADER", b"new", "cluster format.HEADER = b'new'"),
        ("commands._decoder", msgspec.msgpack.Decoder(commands.Command | Later), "Later(broker) tag later"),
    ],
    ids=["feature level", "header of a file", "command"],
)
def test_a_changed_format_is_noticed_and_recorded_with_the_next_version(
    name, value, line, clone, monkeypatch
):
    before = formats.declared()
    monkeypatch.setattr(f"kbroker.cluster.{name}", value)

    version.raise_to("99.0.0", clone)

    assert {line} == set(version.recorded_formats(clone)) - set(before)


def test_a_new_format_or_level_is_refused_without_a_new_minor_version(clone, monkeypatch):
    version.raise_to("99.0.0", clone)
    version.raise_to("99.0.1", clone)
    before = version.recorded_formats(clone)
    monkeypatch.setattr("kbroker.cluster.features.LEVEL", 99)

    for change in lambda: version.raise_to("99.0.2", clone), lambda: version.amend(clone):
        with pytest.raises(SystemExit, match=r"(?s)give 99\.1\.0.*LEVEL = 99"):
            change()

    assert ("99.0.1", before) == (version.current(clone), version.recorded_formats(clone))
    version.raise_to("99.1.0", clone)
    assert formats.declared() == version.recorded_formats(clone)


@pytest.mark.parametrize("versions, renamed", [(["99.1.0"], False), (["99.1.0", "99.1.1"], True)])
def test_the_formats_are_amended_in_a_new_minor_version_or_after_a_rename(
    versions, renamed, clone, monkeypatch
):
    for each in versions:
        version.raise_to(each, clone)
    monkeypatch.setattr("kbroker.cluster.features.LEVEL", 99)

    version.amend(clone, renamed=renamed)

    assert "cluster features.LEVEL = 99" in version.recorded_formats(clone)


def test_one_command_raises_the_version_everywhere(clone):
    version.raise_to("99.0.0", clone)

    assert {file: {"99.0.0"} for file in version.MENTIONS} == versions_in(clone)
    changelog = (clone / version.CHANGELOG).read_text()
    assert re.search(rf"\n## 99.0.0\n\n\*\d+-\d\d-\d\d\*\n\n## {__version__}\n", changelog)


@pytest.mark.parametrize("wanted", [__version__, "0.1.10", "v99.0.0", "99"])
def test_a_version_that_is_not_higher_is_refused(wanted, clone):
    with pytest.raises(SystemExit, match="give a higher"):
        version.raise_to(wanted, clone)

    assert __version__ == version.current(clone)
