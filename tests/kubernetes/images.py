"""Images that are made from this machine's files: the local cluster reaches no registry."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
from pathlib import Path

from tools import image


def save_image(program: Path, name: str, archive: Path) -> None:
    """Write an image with the program and its libraries, in the format of `docker save`."""
    linked = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        tar.add(program, f"bin/{program.name}")
        for library in re.findall(r"(/\S+) \(0x", linked):
            tar.add(library)
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": {"Entrypoint": [f"/bin/{program.name}"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": []},
    }
    _save(config, [], layer.getvalue(), name, archive)


def save_earlier_image(source: Path, name: str, archive: Path) -> None:
    """Write the image of `make image` with one more layer, so that it runs the package in another checkout, `source`."""
    with tarfile.open(image.ARCHIVE) as tar:
        (manifest,) = [
            each for each in json.load(tar.extractfile("manifest.json")) if image.IMAGE in each["RepoTags"]
        ]
        config = json.load(tar.extractfile(manifest["Config"]))
        below = [tar.extractfile(path).read() for path in manifest["Layers"]]
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        tar.add(source / "kbroker", "earlier/kbroker")
    config["config"]["Env"].append("PYTHONPATH=/earlier")
    del config["history"]
    _save(config, below, layer.getvalue(), name, archive)


def _save(config: dict, below: list[bytes], layer: bytes, name: str, archive: Path) -> None:
    """Write an image that adds `layer` to the layers `below`, which `config` lists."""
    config["rootfs"]["diff_ids"].append(f"sha256:{hashlib.sha256(layer).hexdigest()}")
    layers = {f"layer-{number}.tar": each for number, each in enumerate([*below, layer])}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": list(layers)}]
    files = {"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode()}
    with tarfile.open(archive, "w") as tar:
        for path, content in (files | layers).items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
