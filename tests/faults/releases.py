"""The commits of earlier releases, and a cluster whose brokers run them."""

import subprocess
from pathlib import Path

import pytest

from kbroker.children.spawning import start_command
from kbroker.testing import Cluster
from tests.faults.clusters import OPTIONS_OF_0_26, known_to_releases
from tests.released.against import source_of

FIRST_RELEASE = "12eea7e"
LAST_WITHOUT_JOURNAL = "c7b9579"
VERSION_0_9 = "955dba7a"
VERSION_0_21 = "f79f9e67"
VERSION_0_23_1 = "ec8d5431"  # of the oldest minor version that supports a rolling upgrade
VERSION_0_24_1 = "d93a7c54"
# `python -m tools.version` updates this line when it starts a new version.
LAST_RELEASE = "73f19e44"


class VersionedCluster(Cluster):
    home = None  # of the version that brokers start with; None: this one

    def _command(self, broker, options):
        if self.home is not None and Path(self.home).name not in (
            VERSION_0_23_1,
            VERSION_0_24_1,
            LAST_RELEASE,
        ):
            options = known_to_releases(options)
        elif self.home is not None:
            options = {name: value for name, value in options.items() if name not in OPTIONS_OF_0_26}
        return start_command(options, temporary=self._temporary_dir, home=self.home)


def home_of(commit):
    """Return a folder with the commit's kbroker, or skip the test if the clone does not have that commit."""
    try:
        return str(source_of(commit))
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"needs git and the commit {commit}: git fetch --unshallow")


def roll(cluster, *loads):
    for broker in cluster.brokers:
        cluster.restart(broker.id)
        for load in loads:
            load.wait_until_in_sync()
            load.wait_for_writes()
