"""The refusals of `kbroker dev` before it starts a broker."""

import pytest
from click.testing import CliRunner

from kbroker.cli.dev import dev
from kbroker.cluster.raft import format


@pytest.mark.parametrize("brokers", ["1", "5"])
def test_a_kept_cluster_keeps_its_number_of_voters(tmp_path, brokers):
    folder = tmp_path / "broker-0" / "cluster"
    folder.mkdir(parents=True)
    origin, write = format.Origin("id", 1, (0, 1, 2), 0), format.Write(format.Ballot(), 1, 2, [])
    head = format.Head(origin, format.Snapshot(1, 1, b""), write)
    (folder / "raft.journal").write_bytes(format.HEADER + format.frame(head))

    result = CliRunner().invoke(dev, ["--brokers", brokers, "--port", "0", "--data-dir", str(tmp_path)])

    assert 1 == result.exit_code
    assert "use --brokers 3, or another --data-dir" in result.output
