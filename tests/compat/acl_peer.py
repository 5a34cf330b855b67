"""A broker with an authorizer: ANONYMOUS on `plain` is a super user, and anne and bob log in on `sasl`."""

import pytest

from tests.support.acls import AUTHORIZER, JAAS
from tests.support.kbroker_peers import KbrokerPeer
from tests.support.peers import Endpoint, KafkaPeer


@pytest.fixture(scope="module")
def acl_peer(peer_kind, certificates, tmp_path_factory):
    """One broker, also with `--peer=cluster`: a raw client sends everything over one connection."""
    settings = AUTHORIZER | {
        "node.id": "1",
        "super.users": "User:ANONYMOUS",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,RECORDED:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.recorded.plain.sasl.jaas.config": JAAS,
        "kbroker.fsync.before.ack": "false",
    }
    peer = (KafkaPeer if peer_kind == "kafka" else KbrokerPeer)(
        tmp_path_factory.mktemp("acls"), certificates, settings
    )
    peer.sasl = Endpoint(peer.settings["listeners"].rpartition("RECORDED://")[2].split(",")[0])
    try:
        peer.start()
        yield peer
    finally:
        peer.close()
