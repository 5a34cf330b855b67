"""Backup and restore by the commands of docs/file-backups.md."""

from __future__ import annotations

import re
import shutil
import subprocess

from kbroker.testing import Broker
from tests.admin.conftest import LIMIT_S, connect, produce
from tests.support import raw_groups
from tests.support.peers import ROOT


def test_a_restored_backup_has_records_and_offsets_and_takes_new_records(tmp_path):
    section = (
        (ROOT / "docs" / "file-backups.md")
        .read_text()
        .split("## Copying a data directory")[1]
        .split("\n## ")[0]
    )
    with Broker(data_dir=tmp_path / "data") as broker, connect(broker) as client:
        client.create("orders")
        produce(client, "orders")
        raw_groups.find(client, "billing")
        raw_groups.commit(client, "billing", {("orders", 0): 1})

    for command in re.findall(r"^\$ (.*)", section, re.MULTILINE):
        subprocess.run(command, shell=True, check=True, cwd=tmp_path, timeout=LIMIT_S)
    shutil.rmtree(tmp_path / "data")

    with Broker(data_dir=tmp_path / "restored") as broker, connect(broker) as client:
        produce(client, "orders")
        assert [b"one", b"two"] * 2 == [record.value for record in broker.records("orders")]
        assert {("orders", 0): 1} == raw_groups.committed(client, "billing")
