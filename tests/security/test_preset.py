"""The TLS options that the secure presets give a broker."""

from kbroker.security import preset


def test_the_listener_between_brokers_admits_no_client_without_a_certificate():
    options = preset.tls_options("/cluster", 1, has_peers=True)

    assert "required" == options["listener.name.broker.ssl.client.auth"]
