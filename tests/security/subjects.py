"""Subjects of certificates, and mapping rules with the user that each gives."""

from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

SUBJECTS = [
    ("CN=orders,OU=Shop,O=Example,L=Köln,ST=NRW,C=DE", None),
    ("UID=ann,DC=example,DC=com", None),
    (r"CN=\ a\,OU\=b\+\<\>\#\;\"\\\ ", None),
    ("CN=a+OU=b,O=c", None),
    ("1.2.840.113549.1.9.1=a@b.c,CN=ann", "1.2.840.113549.1.9.1=#16056140622e63,CN=ann"),
]


def certificate_of(subject):
    name, key = x509.Name.from_rfc4514_string(subject), Ed25519PrivateKey.from_private_bytes(bytes(32))
    day = datetime(2026, 1, 1, tzinfo=UTC)
    builder = (
        x509.CertificateBuilder().subject_name(name).issuer_name(x509.Name.from_rfc4514_string("CN=issuer"))
    )
    builder = builder.public_key(key.public_key()).serial_number(1).not_valid_before(day).not_valid_after(day)
    return builder.sign(key, None).public_bytes(Encoding.DER)


MAPPED = [
    ("DEFAULT", "CN=Ann,OU=a/b"),
    ("RULE:^CN=(.*?),OU=.*$/$1/", "Ann"),
    ("RULE:^CN=(.*?),OU=(.*)$/$1@$2/L", "ann@a/b"),
    (r"RULE:^O=(.*)$/$1/ , RULE:^CN=(?<name>\w+),OU=a\/b$/${name}\/x/U,DEFAULT", "ANN/X"),
    ("RULE:^CN=(.*?),.*$/$12-$3/", "Ann2-$3"),
    ("RULE:CN=Ann/x/,DEFAULT", "CN=Ann,OU=a/b"),
    ("RULE:CN=Ann/x/", None),
    (r"RULE:^CN=([\w-.]+).*\z/$1/", "Ann"),
    ("RULE:^(?i)cn=([^,]+).*$/$1/", "Ann"),
    ("RULE:^cn=(?i)(ann).*$/$1/", None),
    ("RULE:^CN=(x(?i)y|ANN),OU.*$/$1/", "Ann"),
    ("RULE:^CN=((?i)ANN),ou.*$/$1/", None),
    (r"RULE:^\QCN=\E(\p{Upper}[\p{Lower}-]+)\P{Alnum}.*\Z/\$$1/", "$Ann"),
    (r"RULE:^CN=A(?<letter>n)\k<letter>.*/$1/", "n"),
]
