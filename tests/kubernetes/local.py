"""`LocalCluster`: Kubernetes with three nodes on this machine, without virtual machines or a registry.

The nodes (node.sh) hang on a bridge in one more network namespace, "outside". kubectl, Helm and the clients run there: they
reach nodes and load balancers, but no pod, cluster address or cluster name. The host's network has no part in it.

python -m tests.kubernetes.local               installs what is missing, where this machine can run the cluster
python -m tests.kubernetes.local COMMAND       starts the cluster, runs COMMAND outside of it (try bash), and stops it
"""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import trustme

from tests.kubernetes import programs
from tests.kubernetes.cluster import LIMIT_S, Cluster, eventually, run
from tests.kubernetes.images import save_image
from tools import image

STATE = programs.CACHE / "state"
CONTROL_GROUPS = Path("/sys/fs/cgroup")
NODES = ("node-1", "node-2", "node-3")  # the first runs the control plane too
SPARE_VOLUMES_PER_NODE = 12  # more than a release claims in its life; each serves one claim
ROUTER_IMAGE = "localhost/haproxy:test"
PACKAGES = {
    "containerd": "containerd",
    "runc": "runc",
    "containernetworking-plugins": "/usr/lib/cni/ptp",
    "iptables": "iptables",
    "nftables": "nft",
    "iproute2": "ip",
    "haproxy": "haproxy",
}
STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
}
RELAY = """listen relay
  bind {source}
  maxconn 200
  timeout connect 5s
  timeout client 5m
  timeout server 5m
  server only {to}
"""


def unfit_machine() -> str | None:
    """Return the cure if this machine cannot run the cluster."""
    if os.geteuid() != 0 or not (CONTROL_GROUPS / "memory").is_dir():
        return "run as root on Linux with cgroup v1, or name another cluster (tests/kubernetes/README.md)"
    missing = [name for name, program in PACKAGES.items() if not shutil.which(program, path=programs.PATH)]
    return f"apt-get install {' '.join(missing)}" if missing else None


@contextmanager
def running() -> Iterator[LocalCluster]:
    """Run the machine's one local cluster. Its logs stay in STATE until the next start."""
    with (programs.CACHE / "state.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RuntimeError("a local cluster runs on this machine already: wait for its end") from None
        cluster = LocalCluster()
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()


class LocalCluster(Cluster):
    """Owns the processes that hold the namespaces of the nodes and of the outside."""

    def __init__(self) -> None:
        super().__init__("kbroker-local", image.IMAGE, ["NodePort", "LoadBalancer"])
        self.values["externalAccess"] = {"router": {"image": ROUTER_IMAGE}}
        self._processes: dict[str, subprocess.Popen] = {}
        self._addresses = (f"10.203.0.{number}" for number in itertools.count(1))
        self._volume_numbers = itertools.count()

    def start(self) -> None:
        shutil.rmtree(STATE, ignore_errors=True)
        STATE.mkdir(mode=0o700)
        for folder in ("logs", *NODES):
            (STATE / folder).mkdir()
        write_credentials(self.context)
        write_corefile(cache_s=0)
        shutil.copy(image.ARCHIVE, STATE / "kbroker.tar")
        save_image(programs.BUILT / "pause", "localhost/pause:test", STATE / "pause.tar")
        save_image(Path(shutil.which("haproxy", path=programs.PATH)), ROUTER_IMAGE, STATE / "haproxy.tar")
        self._spawn("outside", "unshare", "--net", "sleep", "infinity")
        self._ip(
            "link set lo up",
            "link add nodes address 02:00:00:00:00:01 type bridge",  # else it changes when a node leaves
            "link set nodes up",
            "address add 10.200.0.254/24 dev nodes",
            "route add 10.203.0.0/24 via 10.200.0.1",
        )
        for node in NODES:
            self.boot(node)
        eventually(self._is_ready, f"the nodes (logs: {STATE}/logs)")
        self.apply(STORAGE_CLASS)
        self.provide_volumes()
        self.kubectl("create", "--filename", programs.BUILT / "definitions")
        self.kubectl("wait", "--for=condition=Established", "crd", "--all")

    def stop(self) -> None:
        for name in reversed(list(self._processes)):
            self.crash(name)
        for path in STATE.iterdir():
            if path.name != "logs":
                run("rm", "-rf", "--one-file-system", path)

    def boot(self, node: str) -> None:
        number = int(node.removeprefix("node-"))
        pid = self._spawn(node, "bash", Path(__file__).with_name("node.sh"), STATE, str(number))
        self._ip(
            f"link add to{pid} type veth peer name eth0 address 02:00:00:00:01:{number:02x} netns {pid}",
            f"link set to{pid} master nodes up",
        )

    def crash(self, node: str) -> None:
        """Kill all processes of a node. Its network link is deleted first, so no client sees its connections close."""
        process = self._processes.pop(node)
        if node in NODES:
            unplug = self.outside("ip", "link", "delete", f"to{process.pid}")
            subprocess.run(unplug, capture_output=True, timeout=LIMIT_S, check=False)
        process.kill()
        process.wait(LIMIT_S)
        eventually(lambda: remove_control_groups(node), f"the end of {node}")

    def outside(self, *command) -> list:
        network = f"--net=/proc/{self._processes['outside'].pid}/ns/net"
        variables = [f"KUBECONFIG={STATE}/kubeconfig", f"KUBECACHEDIR={STATE}/cache", f"PATH={programs.PATH}"]
        return ["nsenter", network, "env", *variables, "NO_PROXY=*", *command]

    def add_image(self, archive: Path) -> None:
        """Import an image in the format of `docker save` on each node."""
        for node in NODES:
            address = f"/proc/{self._processes[node].pid}/root/run/containerd/containerd.sock"
            run("ctr", "--address", address, "--namespace", "k8s.io", "images", "import", archive)

    def give_address(self, namespace: str, service: str) -> None:
        reserved = self.get("-n", namespace, "service", service)["spec"].get("loadBalancerIP")
        ingress = [{"ip": reserved or next(self._addresses)}]
        status = json.dumps({"status": {"loadBalancer": {"ingress": ingress}}})
        self.kubectl("-n", namespace, "patch", "service", service, "--subresource=status", "--patch", status)

    def provide_volumes(self) -> None:
        spare = [
            each["metadata"]["name"] for each in self.get("pv")["items"] if "claimRef" not in each["spec"]
        ]
        made = [
            new_volume(node, next(self._volume_numbers))
            for node in NODES
            for _ in range(SPARE_VOLUMES_PER_NODE - sum(name.startswith(f"{node}-") for name in spare))
        ]
        if made:
            self.apply(*made)

    def provide_class(self, name: str) -> None:
        """Make a further storage class, with one volume on each node."""
        volumes = [new_volume(node, next(self._volume_numbers)) for node in NODES]
        for volume in volumes:
            volume["spec"]["storageClassName"] = name
        self.apply(STORAGE_CLASS | {"metadata": {"name": name}}, *volumes)

    def share_folder(self, namespace: str, claim: str) -> None:
        """Make a claim that pods on all nodes can write to at once."""
        volume = new_volume(NODES[0], next(self._volume_numbers), seen_by=NODES)
        shared = {"storageClassName": "", "accessModes": ["ReadWriteMany"]}
        volume["spec"] |= shared | {"claimRef": {"namespace": namespace, "name": claim}}
        spec = shared | {
            "volumeName": volume["metadata"]["name"],
            "resources": {"requests": {"storage": "1Gi"}},
        }
        metadata = {"namespace": namespace, "name": claim}
        self.apply(
            volume, {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
        )

    @contextmanager
    def relay(self, target: str) -> Iterator[str]:
        """Yield an address at which pods reach a server on this machine's loopback. Two HAProxies join the networks."""
        address, path = "10.200.0.1:9000", STATE / "relay.socket"
        node = ["nsenter", f"--net=/proc/{self._processes[NODES[0]].pid}/ns/net"]
        with ExitStack() as running:
            for number, (place, source, to) in enumerate([([], path, target), (node, address, path)]):
                config = STATE / f"relay-{number}.cfg"
                config.write_text(RELAY.format(source=source, to=to))
                haproxy = [shutil.which("haproxy", path=programs.PATH), "-db", "-f", config]
                running.callback(running.enter_context(subprocess.Popen([*place, *haproxy])).kill)
            yield address

    def route(self, address: str, node: str) -> None:
        """Send a load balancer's traffic to a node, as a cloud does for externalTrafficPolicy: Local."""
        self._ip(f"route replace {address} via 10.200.0.{node.removeprefix('node-')}")

    @contextmanager
    def cached_dns(self) -> Iterator[None]:
        """Keep answers, and the lack of a name, for 30 s, as GKE's NodeLocal DNSCache may."""
        log = STATE / "logs" / f"{NODES[0]}-coredns.log"

        def reload(cache_s: int) -> None:
            before = log.read_text().count("Reloading complete")
            write_corefile(cache_s=cache_s)
            eventually(lambda: log.read_text().count("Reloading complete") > before, "CoreDNS")

        reload(30)
        try:
            yield
        finally:
            reload(0)

    def _spawn(self, name: str, *command) -> int:
        """Start a process that ends with this one at the latest. Return its id once it has left the host's network."""
        with (STATE / "logs" / f"{name}.log").open("a") as log:
            process = self._processes[name] = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", *command],
                env={"PATH": programs.PATH, "HOME": str(STATE)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def is_isolated() -> bool:
            self._check_processes()
            return not os.path.samefile(f"/proc/{process.pid}/ns/net", "/proc/self/ns/net")

        eventually(is_isolated, f"the namespaces of {name}")
        return process.pid

    def _check_processes(self) -> None:
        for name, process in self._processes.items():
            assert process.poll() is None, f"{name} ended: {(STATE / 'logs' / f'{name}.log').read_text()}"

    def _is_ready(self) -> str:
        self._check_processes()
        self.kubectl("get", "serviceaccount", "default")
        return self.kubectl("wait", "--for=condition=Ready", "--timeout=5s", "node", *NODES)

    def _ip(self, *commands: str) -> None:
        run(*self.outside("ip", "-batch", "-"), stdin="\n".join(commands))


def remove_control_groups(node: str) -> bool:
    """Remove the groups that node.sh made. False while they hold a process."""
    try:
        for top in CONTROL_GROUPS.glob(f"*/kbroker-{node}"):
            for folder, _, _ in os.walk(top, topdown=False):
                os.rmdir(folder)
    except OSError:
        return False
    return True


def write_credentials(context: str) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(STATE / "ca.crt")
    issued = {
        "api": authority.issue_cert("10.200.0.1", "10.202.0.1", "kubernetes.default.svc"),
        "admin": authority.issue_cert("admin", common_name="admin", organization_name="system:masters"),
    }
    for name, certificate in issued.items():
        certificate.private_key_pem.write_to_path(STATE / f"{name}.key")
        certificate.cert_chain_pems[0].write_to_path(STATE / f"{name}.crt")
    server = {"server": "https://10.200.0.1:6443", "certificate-authority": "ca.crt"}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": context, "cluster": server}],
        "users": [{"name": "admin", "user": {"client-certificate": "admin.crt", "client-key": "admin.key"}}],
        "contexts": [{"name": context, "context": {"cluster": context, "user": "admin"}}],
        "current-context": context,
    }
    (STATE / "kubeconfig").touch(mode=0o600)
    (STATE / "kubeconfig").write_text(json.dumps(kubeconfig))


def write_corefile(*, cache_s: int) -> None:
    source = (
        f"kubernetes cluster.local in-addr.arpa {{\nkubeconfig {STATE}/kubeconfig\nttl {cache_s or 1}\n}}"
    )
    plugins = ["errors", "reload 2s", source, *[f"cache {cache_s}"] * bool(cache_s)]
    (STATE / "Corefile").write_text(". {\n" + "\n".join(plugins) + "\n}\n")


def new_volume(node: str, number: int, *, seen_by: tuple[str, ...] = ()) -> dict:
    """Make a folder that looks like a fresh ext4 disk, and return it as a volume of the default class."""
    folder = STATE / node / f"volume-{number}"
    (folder / "lost+found").mkdir(mode=0o700, parents=True)
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": list(seen_by or [node])}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"{node}-{number}"},
        "spec": {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(folder)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }


def image_is_stale() -> bool:
    sources = [
        *image.ROOT.glob("kbroker/**/*.py"),
        *image.ROOT.glob("docker/**/*"),
        image.ROOT / "constraints.txt",
    ]
    newest = max(path.stat().st_mtime for path in sources if path.is_file() and path.suffix != ".pyc")
    return not image.ARCHIVE.exists() or image.ARCHIVE.stat().st_mtime < newest


def main(command: list[str]) -> int:
    only_install = not command
    if cure := unfit_machine():
        print(f"no local cluster on this machine: {cure}", file=sys.stderr)
        return 0 if only_install else 1  # the tests that need none still run
    programs.install()
    if image_is_stale():
        image.build()
    if only_install:
        return 0
    with running() as cluster:
        return subprocess.call(cluster.outside(*command))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
