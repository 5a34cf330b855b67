"""Servers of SCRAM and PLAIN with the users and messages of their RFCs."""

from base64 import b64decode
from functools import partial

from kbroker.security.sasl.plain import PlainServer, check_listed
from kbroker.security.sasl.scram import SHA_256, ScramServer

# RFC 7677, section 3
CLIENT_NONCE, SERVER_NONCE = "rOprNGfwEbeRWgbNEkqO", "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
CLIENT_FIRST = f"n,,n=user,r={CLIENT_NONCE}".encode()
SERVER_FIRST = f"r={CLIENT_NONCE}{SERVER_NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096".encode()
CLIENT_FINAL = (
    f"c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=".encode()
)
SERVER_FINAL = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
CREDENTIAL = SHA_256.derive("pencil", b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="), 4096)


def scram_server(known=True):
    return ScramServer(SHA_256, lambda user, mechanism: (CREDENTIAL, known), SERVER_NONCE)


def plain_server():
    return PlainServer(partial(check_listed, {"tim": "tanstaaftanstaaf", "Kurt": "xipj3plmq", "empty": ""}))
