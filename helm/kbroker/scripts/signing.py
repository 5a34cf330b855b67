"""Makes keys and certificates with the image's openssl. Each pair is the files tls.key and tls.crt of a folder."""

import ipaddress
import os
import subprocess
from pathlib import Path

from kube import Failure

# The longest that macOS accepts. Every new pod gets a new certificate.
POD_DAYS = 825
LEAF = [
    "basicConstraints=critical,CA:FALSE",
    "keyUsage=critical,digitalSignature",
    "authorityKeyIdentifier=keyid",
]


def make_authority(folder: Path, name: str, *, days: int) -> None:
    """Write a new authority."""
    _openssl(
        folder, name, days, ["basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign,cRLSign"]
    )


def issue(folder: Path, name: str, *, authority: Path, days: int, extensions: list[str]) -> None:
    """Write a new key, its certificate followed by the authority's chain, and that chain alone as ca.crt."""
    signer = ("-CA", f"{authority}/tls.crt", "-CAkey", f"{authority}/tls.key")
    _openssl(folder, name, days, [*LEAF, *extensions], *signer)
    chain = (authority / "tls.crt").read_bytes()
    (folder / "ca.crt").write_bytes(chain)
    with (folder / "tls.crt").open("ab") as certificates:
        certificates.write(chain)


def alternative_name(name: str) -> str:
    try:
        return f"IP:{ipaddress.ip_address(name)}"
    except ValueError:
        return f"DNS:{name}"


def _openssl(folder: Path, name: str, days: int, extensions: list[str], *signer: str) -> None:
    command = [
        *("openssl", "req", "-x509", "-config", os.devnull, "-subj", f"/CN={name}", *signer),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", str(days)),
        *("-keyout", f"{folder}/tls.key", "-out", f"{folder}/tls.crt"),
        *(word for each in ["subjectKeyIdentifier=hash", *extensions] for word in ("-addext", each)),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"the authority's secret cannot sign the certificate of {name}: {done.stderr.strip()}")
