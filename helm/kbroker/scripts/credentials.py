"""Creates the release's authority, client certificate, passwords and token, unless they exist. Helm never sees them."""

import base64
import secrets
import string
import tempfile
from pathlib import Path
from typing import Any

import signing
from kube import find, own, request

DAYS = 3650
PASSWORD_LENGTH = 32
TLS = "kubernetes.io/tls"
# Earlier charts rendered these secrets. Helm and Argo CD would delete them now that the manifest lacks them.
KEPT = {
    "helm.sh/resource-policy": "keep",
    "argocd.argoproj.io/sync-options": "Prune=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
}

Data = dict[str, str]  # of a secret, in base64


def ensure(wanted: dict[str, Any]) -> None:
    """Bring the secrets that `wanted` names up to date."""
    if name := wanted["authority"]:
        authority = _read(name) or _new_authority(f"{name.removesuffix('-ca')} authority")
        _write(name, authority, TLS, wanted["metadata"])
        if name := wanted["client"]:
            client = _read(name)
            if client.get("ca.crt") != authority["tls.crt"]:
                client = _new_client(name, authority)
            _write(name, client, TLS, wanted["metadata"])
    if name := wanted["users"]:
        before = _read(name)
        passwords = {user: before.get(user) or _new_password() for user in wanted["userNames"]}
        _write(name, passwords, "Opaque", wanted["metadata"])
    if name := wanted["console"]:
        _write(name, {"token": _read(name).get("token") or _new_password()}, "Opaque", wanted["metadata"])


def _read(name: str) -> Data:
    return dict((find(own(f"secrets/{name}")) or {}).get("data", {}))


def _write(name: str, data: Data, kind: str, metadata: dict[str, Any]) -> None:
    annotations, path = metadata["annotations"] | KEPT, own(f"secrets/{name}")
    if (found := find(path)) is None:
        metadata = metadata | {"name": name, "annotations": annotations}
        request(own("secrets"), "POST", {"metadata": metadata, "type": kind, "data": data})
        print(f"created the secret {name}")
    elif found.get("data") != data or not KEPT.items() <= found["metadata"].get("annotations", {}).items():
        removed = dict.fromkeys(found.get("data", {}))
        request(path, "PATCH", {"metadata": {"annotations": annotations}, "data": removed | data})
        print(f"updated the secret {name}")


def _new_authority(subject: str) -> Data:
    with tempfile.TemporaryDirectory() as folder:
        signing.make_authority(Path(folder), subject, days=DAYS)
        return _files(Path(folder))


def _new_client(subject: str, authority: Data) -> Data:
    with tempfile.TemporaryDirectory() as signer, tempfile.TemporaryDirectory() as folder:
        for file in ("tls.crt", "tls.key"):
            Path(signer, file).write_bytes(base64.b64decode(authority[file]))
        usage = ["extendedKeyUsage=clientAuth"]
        signing.issue(Path(folder), subject, authority=Path(signer), days=DAYS, extensions=usage)
        return _files(Path(folder))


def _new_password() -> str:
    password = "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(PASSWORD_LENGTH))
    return base64.b64encode(password.encode()).decode()


def _files(folder: Path) -> Data:
    return {file.name: base64.b64encode(file.read_bytes()).decode() for file in folder.iterdir()}
