"""A Docker engine for building and testing the image: the user's own, or else a private one.

The private engine is for a Debian machine without Docker, such as CI's, and needs root. It runs in namespaces of its own,
so that its networks, firewall rules and mounts are not the host's. It pulls nothing: its base image is made of Debian's
packages. Its files are kept in KBROKER_ENGINE_HOME, by default ~/.cache/kbroker-engine.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

HOME = Path(os.environ.get("KBROKER_ENGINE_HOME") or Path.home() / ".cache" / "kbroker-engine")
PLUGINS = HOME / "client" / "cli-plugins"
RELEASE = "trixie"
BASE_IMAGE = f"debian:{RELEASE}-slim"
# As in Debian's own slim image, apt and dpkg leave out translations and manuals, and sync no file.
AS_SLIM = (
    '--aptopt=Acquire::Languages "none"',
    "--dpkgopt=force-unsafe-io",
    *(f"--dpkgopt=path-exclude=/usr/share/{folder}/*" for folder in ("info", "locale", "man")),
)
CURE = "start Docker, or as root on Debian: apt-get install docker.io iptables iproute2 mmdebstrap"
START_SECONDS_MAX = 120


class NoEngine(Exception):
    """No engine answers, and a private one cannot be started."""


@dataclass(frozen=True)
class Engine:
    """The way to a running engine and to the ports that it publishes."""

    variables: Mapping[str, str] = field(default_factory=dict)
    enter_network: tuple[str, ...] = ()

    @property
    def is_private(self) -> bool:
        return bool(self.variables)

    def command(self, *words: object) -> list[str]:
        """Return a command line that runs `words` where `docker` and published ports answer."""
        assignments = [f"{name}={value}" for name, value in self.variables.items()]
        return [*self.enter_network, "env", *assignments, *map(str, words)]

    def succeeds(self, *words: object) -> bool:
        return subprocess.run(self.command(*words), capture_output=True, timeout=60).returncode == 0


@contextmanager
def running(*, for_build: bool = False) -> Iterator[Engine]:
    """Yield an engine. A private one reaches other machines only `for_build`, and has no bridges then."""
    if Engine().succeeds("docker", "info"):
        yield Engine()
        return
    if os.geteuid() != 0 or not all(map(shutil.which, ("dockerd", "iptables", "ip", "mmdebstrap"))):
        raise NoEngine(f"no Docker engine answers: {CURE}")
    HOME.mkdir(parents=True, exist_ok=True)
    with (HOME / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # two engines cannot share their files
        if not PLUGINS.exists():
            _install_plugins()
        with _private_engine(for_build=for_build) as engine:
            if for_build and not engine.succeeds("docker", "image", "inspect", BASE_IMAGE):
                _make_base_image(engine)
            yield engine


@contextmanager
def _private_engine(*, for_build: bool) -> Iterator[Engine]:
    address, cgroup = f"unix://{HOME}/docker.sock", f"kbroker-engine-{os.getpid()}"
    daemon = ["dockerd", f"--data-root={HOME}/data", f"--host={address}", f"--cgroup-parent=/{cgroup}"]
    daemon += ["--exec-opt=native.cgroupdriver=cgroupfs"]
    # The engine and all its containers end with this process, however that ends.
    unshare = ["setpriv", "--pdeathsig=KILL", "unshare", "--kill-child", "--pid", "--mount-proc"]
    prepare = "mount -t tmpfs tmpfs /run"
    if for_build:
        daemon += ["--bridge=none", "--iptables=false", "--ip-forward=false", "--ip-masq=false"]
    else:
        unshare += ["--net"]
        prepare += " && ip link set lo up"
    with (HOME / "engine.log").open("w") as log:
        process = subprocess.Popen(
            [*unshare, "sh", "-c", f'{prepare} && exec "$@"', "sh", *daemon],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        engine = Engine(
            {"DOCKER_HOST": address, "DOCKER_CONFIG": str(PLUGINS.parent)},
            ("nsenter", f"--target={process.pid}", "--net"),
        )
        _wait_until_it_responds(engine, process)
        yield engine
    finally:
        _stop(process, cgroup)


def _wait_until_it_responds(engine: Engine, process: subprocess.Popen[bytes]) -> None:
    for _ in range(START_SECONDS_MAX * 5):
        if engine.succeeds("docker", "version"):
            return
        with suppress(subprocess.TimeoutExpired):
            process.wait(0.2)
            break
    raise NoEngine(f"the private engine did not start:\n{(HOME / 'engine.log').read_text()[-2000:]}")


def _stop(process: subprocess.Popen[bytes], cgroup: str) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGTERM)  # unshare ignores it and waits for dockerd
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
    for pattern in (f"{cgroup}/**", f"*/{cgroup}/**"):
        for folder in sorted(Path("/sys/fs/cgroup").glob(pattern), reverse=True):
            with suppress(OSError):
                folder.rmdir()


def _install_plugins() -> None:
    """Take `docker compose` and `docker buildx` from Debian 13. Debian 12 lacks them, and can run them."""
    with tempfile.TemporaryDirectory(dir=HOME) as work:
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        Path(work, "sources.list").write_text(f"deb [signed-by={keyring}] {_mirror()} {RELEASE} main\n")
        Path(work, "lists/partial").mkdir(parents=True)
        options = {
            "Dir::Etc::SourceList": "/dev/null",
            "Dir::Etc::SourceParts": work,
            "Dir::State::Lists": f"{work}/lists",
            "Dir::Cache": work,
            "APT::Sandbox::User": "root",
        }
        apt = ["apt-get", "-qq", *(f"--option={name}={value}" for name, value in options.items())]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "download", "docker-compose", "docker-buildx"], cwd=work, check=True)
        for package in Path(work).glob("*.deb"):
            subprocess.run(["dpkg-deb", "--extract", package, work], check=True)
        PLUGINS.parent.mkdir(exist_ok=True)
        Path(work, "usr/libexec/docker/cli-plugins").rename(PLUGINS)


def _make_base_image(engine: Engine) -> None:
    with tempfile.TemporaryDirectory() as work:
        archive = f"{work}/base.tar"
        bootstrap = ["mmdebstrap", "--quiet", "--variant=minbase", *AS_SLIM, RELEASE, archive, _mirror()]
        subprocess.run(["unshare", "--mount", *bootstrap], check=True)
        subprocess.run(engine.command("docker", "import", archive, BASE_IMAGE), check=True)


def _mirror() -> str:
    """Return the Debian mirror that this machine's apt uses."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.run(query, check=True, capture_output=True, text=True).stdout.split()
    if not mirrors:
        raise NoEngine("apt knows no mirror of Debian: run apt-get update")
    return mirrors[0]
