"""The commits of earlier releases, and a cluster whose brokers run them."""

from kbroker.children.spawning import start_command
from kbroker.testing import Cluster
from tests.faults.clusters import known_to_releases

# The first version that forms a cluster. Its topics have one replica.
FIRST_CLUSTER = "7894063"
FIRST_REPLICATED = "062f96f"
FIRST_RELEASE = "12eea7e"
LAST_WITHOUT_JOURNAL = "c7b9579"
VERSION_0_5 = "b8c787d"
VERSION_0_9 = "955dba7a"
VERSION_0_11 = "427a4603"
VERSION_0_12 = "581a0119"
VERSION_0_13 = "f48455ae"
VERSION_0_18 = "727a56bb"
VERSION_0_19 = "431aa605"
VERSION_0_20 = "5cc8565b"
VERSION_0_24_1 = "d93a7c54"
LAST_RELEASE = VERSION_0_20


class VersionedCluster(Cluster):
    home = None  # of the version that brokers start with; None: this one

    def _command(self, broker, options):
        if self.home is not None:
            options = known_to_releases(options)
        return start_command(options, temporary=self._temporary_dir, home=self.home)


def roll(cluster, *loads):
    for broker in cluster.brokers:
        cluster.restart(broker.id)
        for load in loads:
            load.wait_until_in_sync()
            load.wait_for_writes()
