"""A broker of a cluster with SASL options that cannot be used."""

import pytest

from kbroker.errors import StartError
from tests.sim.cluster import SimCluster


def test_a_broker_with_wrong_sasl_options_is_never_unfenced():
    with SimCluster(3, voters=2) as sim:
        sim.start(sim[0], sim[1])
        sim[2].options["listeners"] += f",SASL_PLAINTEXT://{sim[2].ip}:9999"
        unfenced = set()
        sim[0].observers.append(lambda broker: unfenced.update(broker.state.unfenced))

        with pytest.raises(StartError, match="GSSAPI"):
            sim.start(sim[2])
        sim.run(5)

        assert {0, 1} == unfenced
