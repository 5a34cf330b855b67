"""Print or raise the version, which is `kbroker.__version__`.

python -m tools.version            print it
python -m tools.version 1.2.0      raise it in package, chart, docs and changelog, and record its formats
python -m tools.version --amend    record the formats again: only before this version is released, or with --renamed
python -m tools.version --notes    print its section of the changelog

A new format or feature level is refused without a new minor version. Raising the version also records the commit of
the last release, from which the tests upgrade.
"""

# ruff: noqa: T201 -- a command line

from __future__ import annotations

import argparse
import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCE = "kbroker/__init__.py"
CHANGELOG = "CHANGELOG.md"
FORMATS = "tests/released/formats.txt"
RELEASES = "tests/faults/releases.py"

_NUMBER = r"\d+\.\d+\.\d+"
# Each file that names the version, and a pattern of the text before it.
MENTIONS = {
    SOURCE: r'^__version__ = "',
    "helm/kbroker/Chart.yaml": r"^version: |^appVersion: ",
    "README.md": r"kbroker[ :]|Version ",
    "docs/cli.md": r"^kbroker ",
    "docs/kubernetes.md": r"\$IMAGE:",
    "docs/reference/gke.md": r"\bVERSION=",
    "helm/gke/README.md": r"\$IMAGE:",
    FORMATS: r"^# The formats of kbroker ",
}


def current(root: Path = ROOT) -> str:
    (version,) = mentioned(root, SOURCE)
    return version


def mentioned(root: Path, file: str) -> set[str]:
    """Return the versions that a file of MENTIONS names."""
    return {version for _, version in _mention(file).findall((root / file).read_text())}


def raise_to(version: str, root: Path = ROOT) -> None:
    """Write a higher version into all files, and begin its section of the changelog."""
    before = current(root)
    if not re.fullmatch(_NUMBER, version) or _numbers(version) <= _numbers(before):
        raise SystemExit(f"{version} does not follow {before}: give a higher MAJOR.MINOR.PATCH")
    _check_same_formats(version, before, root)
    record_formats(root)
    for file in MENTIONS:
        path = root / file
        path.write_text(_mention(file).sub(rf"\g<1>{version}", path.read_text()))
    changelog = root / CHANGELOG
    # The date stands below the heading, so that the anchor is the version alone.
    today = datetime.now(UTC).date()  # noqa: TID251 - no broker runs here
    changelog.write_text(changelog.read_text().replace("\n## ", f"\n## {version}\n\n*{today}*\n\n## ", 1))


def record_last_release(commit: str, root: Path = ROOT) -> None:
    """Make the upgrade tests start from this commit."""
    path = root / RELEASES
    path.write_text(re.sub(r'(?m)^LAST_RELEASE = "\w+"', f'LAST_RELEASE = "{commit}"', path.read_text()))


def released_commit(root: Path = ROOT) -> str:
    """Return the newest commit of `main` that the checked-out branch contains."""
    found = subprocess.run(
        ["git", "merge-base", "HEAD", "main"], cwd=root, capture_output=True, text=True, check=False
    )
    if found.returncode:
        raise SystemExit(
            f"The last release is unknown, because git found no branch main: {found.stderr.strip()}"
        )
    return found.stdout[:8]


def previous(root: Path = ROOT) -> str:
    """Return the version of the changelog's second section."""
    return (root / CHANGELOG).read_text().split("\n## ")[2].split()[0]


def amend(root: Path = ROOT, *, renamed: bool = False) -> None:
    """Record the formats of the current version again. `renamed`: only their names have changed."""
    version = current(root)
    if not renamed:
        _check_same_formats(version, previous(root), root)
    record_formats(root)


def _check_same_formats(version: str, before: str, root: Path) -> None:
    """Refuse new formats in a version that has the major and minor number of the one before."""
    from tools import formats

    major, minor, _ = _numbers(version)
    changed = set(formats.declared()).symmetric_difference(recorded_formats(root))
    if changed and _numbers(before)[:2] == [major, minor]:
        raise SystemExit(
            f"{version} cannot change a format or the feature level: give {major}.{minor + 1}.0, or "
            "run --amend --renamed first if only names have changed:\n" + "\n".join(sorted(changed))
        )


def record_formats(root: Path = ROOT) -> None:
    from tools import formats  # needs kbroker's dependencies, which printing the version does not

    head = f"# The formats of kbroker {current(root)}, written by `python -m tools.version`."
    (root / FORMATS).write_text("\n".join([head, *formats.declared(), ""]))


def recorded_formats(root: Path = ROOT) -> list[str]:
    return (root / FORMATS).read_text().splitlines()[1:]


def newest_changes(root: Path = ROOT) -> tuple[str, str]:
    """Return the heading and the text of the changelog's first section."""
    heading, _, text = (root / CHANGELOG).read_text().split("\n## ")[1].partition("\n")
    return heading, text.strip()


def _mention(file: str) -> re.Pattern[str]:
    return re.compile(f"({MENTIONS[file]})({_NUMBER})", re.MULTILINE)


def _numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("version", nargs="?")
    choice.add_argument("--amend", action="store_true")
    choice.add_argument("--notes", action="store_true")
    parser.add_argument("--renamed", action="store_true")
    arguments = parser.parse_args()
    if arguments.version:
        commit = released_commit()
        raise_to(arguments.version)
        record_last_release(commit)
    elif arguments.amend:
        amend(renamed=arguments.renamed)
    print(newest_changes()[1] if arguments.notes else current())


if __name__ == "__main__":
    main()
