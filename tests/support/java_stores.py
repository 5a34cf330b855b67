"""Stores that keytool has made, by tests/security/stores/make.sh."""

from pathlib import Path

STORES = Path(__file__).resolve().parent.parent / "security" / "stores"
STORE_PASSWORD, KEY_PASSWORD = "store-secret", "key-secret"


def store_options(keystore="broker.jks", truststore="trust.jks"):
    """Return the ssl.* options for two stores, by their names or paths."""
    return {
        "ssl.keystore.location": str(STORES / keystore),
        "ssl.keystore.password": STORE_PASSWORD,
        "ssl.truststore.location": str(STORES / truststore),
        "ssl.truststore.password": STORE_PASSWORD,
        **({"ssl.key.password": KEY_PASSWORD} if keystore == "broker.jks" else {}),
    }
