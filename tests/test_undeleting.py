"""The undelete commands of docs/bucket-faults.md skip expired objects. Shell scripts replace the clouds' tools."""

import os
import re
import subprocess

import jmespath
import pytest

from tests.support.peers import ROOT
from tests.support.shown_commands import blocks
from tests.support.waiting import LIMIT_S

BLOCKS = blocks((ROOT / "docs/bucket-faults.md").read_text(), "Undeleting a prefix", "sh")
SINCE = "2027-01-15T06:00:00Z"
LOST, EXPIRED, POINT = (
    "prod/001/data/2-b.chunk",
    "prod/001/data/1-a.chunk",
    "prod/001/points/000000000002.point",
)
DELETED_AT = {EXPIRED: "2027-01-15T05:00:00+00:00"} | dict.fromkeys(
    (LOST, POINT), "2027-01-15T07:00:00+00:00"
)
TOOL = f"""#!/bin/sh
case "$*" in
  *verify*) printf 't-0\\t%s\\tt-0:0-9\\n' 'gs://backups/{LOST} is missing'; exit 1 ;;
  *' list'*|*' ls '*) cat listing ;;
  *) echo "$*" >> calls ;;
esac
"""
# The response to each command's listing, by a word that identifies the command.
LISTINGS = {
    "s3api": {
        "DeleteMarkers": [
            {"Key": name, "VersionId": "-v", "LastModified": at} for name, at in DELETED_AT.items()
        ]
    },
    "undelete": [
        {"name": name, "deleted": True, "properties": {"deletedTime": at}} for name, at in DELETED_AT.items()
    ],
    "isCurrentVersion": [{"name": name, "versionId": version} for name in DELETED_AT for version in "12"],
    "all-versions": [f"gs://backups/{name}#{version}" for name in DELETED_AT for version in "12"],
}


@pytest.mark.parametrize("word", LISTINGS)
def test_each_lost_object_is_undeleted_once_and_no_expired_one(word, tmp_path):
    [block], rows = [each for each in BLOCKS if word in each], LISTINGS[word]
    if query := re.search(r"""--query (["'])(.*?)\1""", block):
        rows = jmespath.search(query[2].replace("${SINCE:?}", SINCE), rows)
    lines = (row if isinstance(row, str) else "\t".join(map(str, row)) for row in rows)
    (tmp_path / "listing").write_text("\n".join(lines) + "\n")
    for name in "aws", "az", "gcloud", "kbroker":
        (tmp_path / name).write_text(TOOL)
        (tmp_path / name).chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.defpath}", "SINCE": SINCE}

    subprocess.run(["sh", "-c", block], cwd=tmp_path, env=env, check=True, timeout=LIMIT_S)

    calls = (tmp_path / "calls").read_text().splitlines()
    assert [LOST, POINT] == sorted(re.search(r"prod/001/[\w/.-]+", each)[0] for each in calls)
