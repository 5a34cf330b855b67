"""Imitate macOS in this Python process and in those that it starts. `tests/macos/run` loads it; it needs no root.

- `sys.platform` is "darwin" for kbroker and its tests. Libraries see Linux, since they would load macOS's own modules.
- Linux's calls, /proc, /sys and /dev/full are missing. F_FULLFSYNC, F_NOCACHE and F_GETPATH exist.
- A bound socket that does not listen leaves a connect unanswered.
- With SO_REUSEADDR, one address and the wildcard share a port.
- Of 127.0.0.0/8, only 127.0.0.1 can be bound.

Not imitated: kqueue (asyncio keeps epoll), APFS, sizes of pages and socket buffers, BSD's programs, and calls from C.
Beyond what `site` has loaded, only modules written in C are imported, because tests check what a broker's start imports.
"""

import _io
import _posixsubprocess
import _socket
import builtins
import errno
import fcntl
import io
import mmap
import os
import posix
import select
import sys
import time

OWN_PACKAGES = ("kbroker", "tests", "tools", "bench")
# The beginnings of the names that macOS lacks. sched_getaffinity stays, since mypy counts on it on Linux.
LINUX_ONLY = {
    os: "EFD_ O_DIRECT O_NOATIME O_PATH O_TMPFILE POSIX_FADV_ RWF_ copy_file_range eventfd fdatasync memfd_create "
    "pidfd_open pipe2 posix_fadvise posix_fallocate sched_setaffinity splice",
    select: "epoll EPOLL POLLRDHUP",
    _socket: "MSG_MORE SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    mmap: "MADV_HUGEPAGE MADV_NOHUGEPAGE MAP_POPULATE",
    fcntl: "F_OFD_ F_GETPIPE_SZ F_SETPIPE_SZ",
    time: "CLOCK_BOOTTIME",
}
SELECT_OF_LINUX = dict(vars(select))
MISSING_PATHS = ("/proc/", "/sys/", "/dev/full/", "/dev/shm/")
F_NOCACHE, F_GETPATH, F_FULLFSYNC = 48, 50, 51
IP_MINTTL, IPV6_MINHOPCOUNT = 21, 73
LISTEN = "0A"  # in /proc/net/tcp
HERE = os.path.dirname(__file__)
# kbroker starts its children with -I -S, so they ignore PYTHONPATH.
LOAD = f"import sys; sys.path.insert(0, {HERE!r}); import sitecustomize; del sys.path[0]\n"


def calling_package():
    return sys._getframe(2).f_globals.get("__name__", "").partition(".")[0]


def epoll_for_selectors(name):
    """Look up a name that `select` has lost. Python's own selectors keep epoll in place of kqueue."""
    if name in SELECT_OF_LINUX and calling_package() == "selectors":
        return SELECT_OF_LINUX[name]
    raise AttributeError(f"module 'select' has no attribute {name!r}")


def platform_for_caller(name):
    """Look up a name that `sys` has lost."""
    if name == "platform":
        return "darwin" if calling_package() in OWN_PACKAGES else "linux"
    raise AttributeError(f"module 'sys' has no attribute {name!r}")


class WithoutLinuxPaths:
    """A function that takes a path. Like a built-in one, it does not become a method as an attribute of a class."""

    def __init__(self, function):
        self.__wrapped__, self.__name__ = function, function.__name__
        for supporting in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
            if function in supporting:
                supporting.add(self)

    def __call__(self, *arguments, **options):
        if arguments and f"{arguments[0]}/".startswith(MISSING_PATHS):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
        return self.__wrapped__(*arguments, **options)


class BsdSocket(_socket.socket):
    """The base of `socket.socket`. Between bind and listen it secretly listens, and drops each packet."""

    __slots__ = ()

    def bind(self, address):
        if not self._is_tcp():
            return super().bind(address)
        if address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        try:
            super().bind(address)
        except OSError as error:
            may_share = self.getsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEADDR)
            if error.errno != errno.EADDRINUSE or not may_share or self._has_listener_at(*address[:2]):
                raise
            self.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEPORT, 1)
            super().bind(address)
        self.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEPORT, 1)
        self._demand_ttl(255)
        return super().listen()

    def listen(self, *backlog):
        super().listen(*backlog)
        if self._is_tcp():
            self._demand_ttl(0)

    def connect(self, address):
        self._end_silence()
        super().connect(address)

    def connect_ex(self, address):
        self._end_silence()
        return super().connect_ex(address)

    def _is_tcp(self):
        return self.family in (_socket.AF_INET, _socket.AF_INET6) and self.type == _socket.SOCK_STREAM

    def _demand_ttl(self, ttl):
        """Drop packets with a lower time to live. Those on loopback have 64."""
        self.setsockopt(_socket.IPPROTO_IP, IP_MINTTL, ttl)
        if self.family == _socket.AF_INET6:
            self.setsockopt(_socket.IPPROTO_IPV6, IPV6_MINHOPCOUNT, ttl)

    def _end_silence(self):
        """Replace a bound socket by one with its address and a new port, since one that has listened cannot connect."""
        if self._is_tcp() and self.getsockopt(_socket.IPPROTO_IP, IP_MINTTL):
            address, fresh = self.getsockname(), _socket.SocketType(self.family)
            os.dup2(fresh.fileno(), self.fileno(), inheritable=False)
            fresh.close()
            self.settimeout(self.gettimeout())
            super().bind((address[0], 0, *address[2:]))

    def _has_listener_at(self, host, port):
        ip = _socket.getaddrinfo(host or None, port, self.family, 0, 0, _socket.AI_PASSIVE)[0][4][0]
        words = memoryview(_socket.inet_pton(self.family, ip)).cast("I")
        local = "".join(f"{word:08X}" for word in words) + f":{port:04X}"
        with _io.open("/proc/net/tcp6" if self.family == _socket.AF_INET6 else "/proc/net/tcp") as table:
            return any(row.split()[1:4:2] == [local, LISTEN] for row in table)


def darwin_fcntl(fd, command, argument=0, *, real=fcntl.fcntl):
    if command == F_FULLFSYNC:
        return posix.fsync(fd) or 0
    if command == F_NOCACHE:
        return 0
    if command == F_GETPATH:
        path = posix.readlink(f"/proc/self/fd/{fd}")
        if not path.startswith("/"):
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return os.fsencode(path).ljust(len(argument), b"\0")
    return real(fd, command, argument)


def loading_this_module(words):
    words = list(words)
    if words[1:3] == ["-I", "-S"] and "-c" in words:
        code = words.index("-c") + 1
        words[code] = LOAD + words[code]
    return words


def with_this_folder(pairs):
    """Return an environment whose PYTHONPATH leads here, also if a test has replaced that."""
    variables = {os.fsdecode(name): os.fsdecode(value) for name, value in pairs}
    folders = [*filter(None, variables.get("PYTHONPATH", "").split(":")), HERE]
    return variables | {"PYTHONPATH": ":".join(dict.fromkeys(folders))}


def fork_exec(words, programs, close, kept, cwd, environment, *others, real=_posixsubprocess.fork_exec):
    pairs = os.environ.items() if environment is None else (each.split(b"=", 1) for each in environment)
    environment = [os.fsencode("=".join(pair)) for pair in with_this_folder(pairs).items()]
    return real(loading_this_module(words), programs, close, kept, cwd, environment, *others)


def posix_spawn(program, words, environment, *, real=posix.posix_spawn, **options):
    pairs = (os.environ if environment is None else environment).items()
    return real(program, loading_this_module(words), with_this_folder(pairs), **options)


def imitate():
    del sys.platform
    sys.__getattr__ = platform_for_caller
    for module, beginnings in LINUX_ONLY.items():
        for name in dir(module):
            if name.startswith(tuple(beginnings.split())) and name != "O_DIRECTORY":
                delattr(module, name)
    select.__getattr__ = epoll_for_selectors
    builtins.open = io.open = WithoutLinuxPaths(io.open)
    for name in ("open", "stat", "listdir", "scandir", "readlink"):
        setattr(os, name, WithoutLinuxPaths(getattr(os, name)))
    fcntl.F_NOCACHE, fcntl.F_GETPATH, fcntl.F_FULLFSYNC = F_NOCACHE, F_GETPATH, F_FULLFSYNC
    fcntl.fcntl = darwin_fcntl
    _socket.socket = BsdSocket
    _posixsubprocess.fork_exec = fork_exec
    os.posix_spawn = posix.posix_spawn = posix_spawn


imitate()
