"""Installs the programs of the local cluster: `python -m tests.kubernetes.programs`.

Kubernetes, etcd, CoreDNS and Helm come from conda-forge. Go builds `pause` and fetches the definitions of custom resources.
All of it is cached outside the clone.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

from tools import conda
from tools.go import OPTIONS as GO_OPTIONS

PAUSE = Path(__file__).with_name("pause.go")
CACHE = conda.CACHE.with_name("kubernetes")
PACKAGES = (
    "kubernetes-server=1.34.3",
    "kubernetes-client=1.34.3",
    "etcd=3.4.16",
    "coredns=1.8.4",
    conda.HELM,
)

# The definitions of the custom resources in helm/, from their makers' modules: the API server checks ours against them.
DEFINITIONS = {
    "github.com/prometheus-operator/prometheus-operator@v0.85.0": [
        "example/prometheus-operator-crd/monitoring.coreos.com_servicemonitors.yaml",
        "example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
    ],
    "github.com/cert-manager/cert-manager@v1.19.1": ["deploy/crds/cert-manager.io_certificates.yaml"],
    "github.com/kubernetes-csi/external-snapshotter/client/v8@v8.2.0": [
        "config/crd/snapshot.storage.k8s.io_volumesnapshots.yaml",
        "config/crd/snapshot.storage.k8s.io_volumesnapshotclasses.yaml",
        "config/crd/snapshot.storage.k8s.io_volumesnapshotcontents.yaml",
    ],
}

BUILT = CACHE / hashlib.sha256(PAUSE.read_bytes() + repr((PACKAGES, DEFINITIONS)).encode()).hexdigest()[:12]
PATH = os.pathsep.join([str(conda.folder_of(*PACKAGES)), os.environ["PATH"], "/usr/sbin", "/sbin"])


def install() -> None:
    """Install the packages and make BUILT, unless they exist. A second call waits for the first."""
    conda.install(*PACKAGES)
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "build.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if BUILT.exists():
            return
        folder = CACHE / "unfinished"
        shutil.rmtree(folder, ignore_errors=True)
        fetch_definitions(folder / "definitions")
        go("build", *GO_OPTIONS, "-o", "pause", str(PAUSE), cwd=folder)
        folder.rename(BUILT)


def fetch_definitions(folder: Path) -> None:
    folder.mkdir(parents=True)
    for module, files in DEFINITIONS.items():
        root = Path(json.loads(go("mod", "download", "-json", module, cwd=folder))["Dir"])
        for file in files:
            shutil.copy(root / file, folder)


def go(*arguments: str, cwd: Path) -> str:
    if not shutil.which("go"):
        raise SystemExit("the local cluster needs Go on the PATH")
    environment = {**os.environ, "CGO_ENABLED": "0"}
    command = ["go", *arguments]
    done = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, timeout=conda.INSTALL_S_MAX
    )
    if done.returncode:
        raise SystemExit(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr[-4000:]}")
    return done.stdout


if __name__ == "__main__":
    install()
