"""A network namespace in which every packet to 127.0.0.1 is delayed. Needs root on Linux.

Many kernels lack netem, and a TCP proxy would hide the distance from TCP's windows. So a routing rule sends the packets
to a TUN device, and a thread writes each one back when it is due. Programs keep their loopback addresses, and all are
equally far from each other. Only the calling thread and the processes that it starts use the namespace.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

CLONE_NEWNET = 0x40000000
# Of linux/if_tun.h. With the offloads, one read or write moves up to 64 KiB of segments, which saves most of the CPU.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
READ_BYTES = 65 << 10
IDLE_POLL_S = 0.1

DEVICE = "delay"
SYSCTLS = {
    f"conf/{DEVICE}/route_localnet": "1",
    f"conf/{DEVICE}/accept_local": "1",
    f"conf/{DEVICE}/rp_filter": "0",
    "conf/all/rp_filter": "0",
    # BBR and CUBIC remember a connection's shortest round trip, and would take a longer delay for congestion.
    "tcp_congestion_control": "reno",
}
# `iif lo` matches the packets that programs send. Those that return from the device go on to the local table.
# librdkafka resolves IPv4 addresses only on a machine that has one besides 127.0.0.1.
IP_COMMANDS = f"""\
link set lo up
address add 127.0.0.2/8 dev lo
link set {DEVICE} up mtu 9000 txqueuelen 10000
route add 127.0.0.1 dev {DEVICE} src 127.0.0.1 table 1
rule add pref 1 iif lo lookup 1
rule add pref 2 lookup local
rule del pref 0
"""


class Link:
    """The path of all packets. `round_trip_s` may change while connections are open."""

    def __init__(self, device: int) -> None:
        self.round_trip_s = 0.0
        self._device = device

    def forward(self, over: threading.Event) -> None:
        """Write each packet back after half a round trip, in order, until `over` is set."""
        packets: deque[tuple[float, bytes]] = deque()  # TCP's windows bound it
        while not over.is_set():
            wait_s = max(0.0, packets[0][0] - time.monotonic()) if packets else IDLE_POLL_S
            # poll and epoll would round the wait to a millisecond.
            if select.select([self._device], [], [], wait_s)[0]:
                packets.append((time.monotonic() + self.round_trip_s / 2, os.read(self._device, READ_BYTES)))
            while packets and packets[0][0] <= time.monotonic():
                os.write(self._device, packets.popleft()[1])


def missing() -> str | None:
    """Return the reason why this machine cannot make the network, or None if it can."""
    try:
        with entered():
            return None
    except (OSError, subprocess.CalledProcessError) as error:
        return f"a network with delay needs Linux, root, /dev/net/tun and iproute2 ({error})"


@contextlib.contextmanager
def entered() -> Iterator[Link]:
    """Run the block in a new network, whose link has no delay yet."""
    with own_namespace(), open("/dev/net/tun", "r+b", buffering=0) as device:
        flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), flags))
        fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
        for name, value in SYSCTLS.items():
            Path("/proc/sys/net/ipv4", name).write_text(value)
        subprocess.run(["ip", "-batch", "-"], input=IP_COMMANDS, text=True, check=True, timeout=60)
        link, over = Link(device.fileno()), threading.Event()
        thread = threading.Thread(target=link.forward, args=(over,))
        thread.start()
        try:
            yield link
        finally:
            over.set()
            thread.join()


@contextlib.contextmanager
def own_namespace() -> Iterator[None]:
    """Move the calling thread to an empty network namespace during the block. Raise OSError if the system refuses."""
    with open("/proc/thread-self/ns/net") as before:
        _call("unshare", CLONE_NEWNET)
        try:
            yield
        finally:
            _call("setns", before.fileno(), CLONE_NEWNET)


def _call(name: str, *arguments: int) -> None:
    """Call a function of the C library that `os` has only from Python 3.12 on."""
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")
