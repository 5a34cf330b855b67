"""Assemble the file system of the image in a folder. Runs in the build stage of the Dockerfile, on Debian.

assemble.py PYTHON_PACKAGES SCRIPTS IMAGE
assemble.py --layer PYTHON_PACKAGES IMAGE LAYER    the files that further packages add to an image
"""

from __future__ import annotations

import ast
import gzip
import json
import marshal  # noqa: TID251 - only writes bytecode
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
from email import message_from_string
from importlib.util import MAGIC_NUMBER, source_hash
from pathlib import Path
from urllib.parse import quote

from kbroker import __version__
from kbroker.cli.kafka_tools import NAMES

USER = 1000
STDLIB = Path(sysconfig.get_path("stdlib"))
SITE = Path(sysconfig.get_path("purelib"))
# Trivy would prefer a file named *.cdx.json to dpkg's status, and look advisories up under wrong source packages.
BILL = Path("usr/share/kbroker/bom.json")

# Only the docstrings of this package are ever shown, by --help. The image has no pydoc.
COMMANDS = SITE / "kbroker" / "cli"
# These packages never read the annotations of their functions. Other packages may, as `functools.singledispatch` does.
PACKAGES_WITH_UNUSED_ANNOTATIONS = ("kbroker", "anyio", "click", "jinja2", "rich", "starlette", "uvicorn")
DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
# PEP 552: bytecode that is not checked against its source. The source's hash follows.
PYC_HEADER = MAGIC_NUMBER + (1).to_bytes(4, "little")

# busybox's nc lacks -z, which health checks use. The Helm chart signs certificates with openssl.
PROGRAMS = ("python3", "bash", "busybox", "nc", "openssl")
UNUSED_STDLIB = """
__pycache__ __phello__ _pyrepl config-3* curses dbm ensurepip idlelib pydoc* sqlite3 test tkinter turtle* unittest venv
xmlrpc doctest.py pdb.py bdb.py trace.py sitecustomize.py _pydecimal.py _pydatetime.py _pyio.py
imaplib.py mailbox.py modulefinder.py pickletools.py poplib.py pyclbr.py smtplib.py tabnanny.py
_interpchannels*.so _multibytecodec*.so
_codecs_*.so _ctypes_test*.so _curses*.so _dbm*.so _sqlite3*.so _test*.so _xx*.so readline*.so xx*.so
"""
# rich needs the first three for Markdown and syntax highlighting; kbroker uses only its cell widths and progress bars.
# Of cffi, cryptography needs only the extension _cffi_backend, not the compiler of declarations with its parser.
UNUSED_PACKAGES = (
    "pygments*",
    "markdown_it*",
    "mdurl*",
    "cffi",
    "pycparser*",
    "bin",
    "*.pyi",
    "*.c",
    "*.h",
    "RECORD",
)
# testcontainers edit the start scripts and write into the working directory. A new volume inherits its folder's owner.
WRITABLE = """
/etc/confluent/docker /etc/kafka/secrets /etc/kafka /home/appuser /mnt/shared/config /opt/kafka/config
/tmp/kafka-logs /tmp/kraft-combined-logs /var/lib/kafka/data /var/lib/kafka /var/lib/zookeeper
"""


class Image:
    """The folder that becomes the image, and the list of Debian's files that were copied into it."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.debian_files: set[Path] = set()

    def at(self, path: str | Path) -> Path:
        """Return the place of an absolute path of the image, with its parent folders made."""
        place = self.root / Path(path).relative_to("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        return place

    def copy(self, path: str | Path) -> None:
        """Copy one of Debian's files to the same path in the image."""
        shutil.copy(path, self.at(path))
        self.debian_files.add(Path(path).resolve())

    def link(self, path: str, target: str) -> None:
        """Make a symbolic link, unless the image has a file of that name."""
        if not os.path.lexists(self.at(path)):
            self.at(path).symlink_to(target)


def main(packages: Path, scripts: Path, root: Path) -> None:
    image = Image(root)
    add_scripts(image, scripts)
    add_system(image)
    add_standard_library(image)
    add_packages(image, packages)
    add_shared_libraries(image)
    add_kafka_tools(image)
    add_bill_of_materials(image, [])
    set_owners(image)


def make_layer(packages: Path, base: Path, root: Path) -> None:
    layer = Image(root)
    add_packages(layer, packages)
    add_shared_libraries(layer)
    add_bill_of_materials(layer, json.loads((base / BILL).read_text())["components"])
    for path in [each.relative_to(root) for each in root.rglob("*") if each.is_file()]:
        if path != BILL and (base / path).exists():
            (root / path).unlink()
    if (root / "lib").exists():  # in the image it is a link
        shutil.copytree(root / "lib", root / "usr/lib", dirs_exist_ok=True)
    for folder in ("lib", "lib64"):
        shutil.rmtree(root / folder, ignore_errors=True)


def add_scripts(image: Image, scripts: Path) -> None:
    """Copy docker/root. Modes are set here, because those of a clone depend on its umask and file system."""
    for script in filter(Path.is_file, scripts.rglob("*")):
        content, place = script.read_bytes(), image.at("/" / script.relative_to(scripts))
        place.write_bytes(content)
        place.chmod(0o755 if content.startswith(b"#!") else 0o644)
    image.link("/etc/confluent/docker/launch", "/etc/kafka/docker/run")
    for path in ("/opt/kafka/config/kraft/server.properties", "/etc/kafka/kafka.properties"):
        shutil.copy(image.at("/opt/kafka/config/server.properties"), image.at(path))


def add_system(image: Image) -> None:
    """Add the shells and their commands, root certificates and time zones."""
    for folder in ("bin", "sbin", "lib", "lib64"):
        image.at(f"/usr/{folder}").mkdir(exist_ok=True)
        image.link(f"/{folder}", f"usr/{folder}")
    for program in PROGRAMS:
        image.copy(f"/usr/bin/{program}")
    image.link("/usr/bin/sh", "bash")  # as in cp-kafka, whose users write bash after `sh -c`
    for command in output("busybox", "--list").split():
        image.link(f"/usr/bin/{command}", "busybox")
    for path in ("/etc/os-release", "/etc/debian_version", "/etc/ssl/certs/ca-certificates.crt"):
        image.copy(path)
    image.link("/usr/lib/ssl/cert.pem", "/etc/ssl/certs/ca-certificates.crt")
    image.copy("/usr/lib/ssl/openssl.cnf")
    zones = "/usr/share/zoneinfo"
    shutil.copytree(zones, image.at(zones), symlinks=True, ignore=shutil.ignore_patterns("*.*", "localtime"))


def add_standard_library(image: Image) -> None:
    unused = shutil.ignore_patterns(*UNUSED_STDLIB.split())
    shutil.copytree(STDLIB, image.at(STDLIB), ignore=unused, copy_function=lambda path, _: image.copy(path))
    keep_only_bytecode(image, STDLIB, assertions=False)


def add_packages(image: Image, packages: Path) -> None:
    shutil.copytree(packages, image.at(SITE), ignore=shutil.ignore_patterns(*UNUSED_PACKAGES))
    for extension in image.at(SITE).glob("kbroker/**/*.so"):  # Python imports it in place of its source
        extension.with_name(f"{extension.name.partition('.')[0]}.py").unlink()
    keep_only_bytecode(image, SITE, assertions=True)
    for pattern in (
        "kbroker*.so",
        "kbroker/**/*.so",
        "crc32c/*.so",
        "msgspec/*.so",
        "xxhash/*.so",
        "yaml/*.so",
        "zlib_ng/*.so",
        "cryptography/**/*.so",
        "_cffi*.so",
        "grpc_tools/*.so",
    ):
        for extension in image.at(SITE).glob(pattern):
            output("strip", "--strip-unneeded", extension)


def keep_only_bytecode(image: Image, folder: Path, *, assertions: bool) -> None:
    """Replace a folder's modules by their bytecode, which the image's user could not write at the start."""
    for source in list(image.at(folder).rglob("*.py")):
        path, text = "/" / source.relative_to(image.root), source.read_bytes()
        tree = ast.parse(text, path)
        if not path.is_relative_to(COMMANDS):
            empty_docstrings(tree)
        if any(path.is_relative_to(SITE / name) for name in PACKAGES_WITH_UNUSED_ANNOTATIONS):
            remove_function_annotations(tree)
        code = compile(tree, path, "exec", dont_inherit=True, optimize=0 if assertions else 2)
        source.with_suffix(".pyc").write_bytes(PYC_HEADER + source_hash(text) + marshal.dumps(code))
        source.unlink()


def empty_docstrings(tree: ast.Module) -> None:
    """Make each docstring an empty string, so that code which extends a `__doc__` still works."""
    for node in ast.walk(tree):
        if isinstance(node, DOCUMENTED) and ast.get_docstring(node, clean=False):
            node.body[0].value.value = ""


def remove_function_annotations(tree: ast.Module) -> None:
    """Keep only the annotations of variables, from which dataclasses and named tuples get their fields."""
    for node in ast.walk(tree):
        if isinstance(node, ast.arg):
            node.annotation = None
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            node.returns = None


def add_shared_libraries(image: Image) -> None:
    binaries = [*(f"/usr/bin/{program}" for program in PROGRAMS), *image.root.rglob("*.so")]
    listing = output("ldd", *binaries)
    if "not found" in listing:
        raise SystemExit(f"a shared library is missing:\n{listing}")
    for library in set(re.findall(r"(/\S+) \(0x", listing)):
        if not Path(library).is_relative_to(image.root):  # a wheel may bring its own
            image.copy(library)


def add_kafka_tools(image: Image) -> None:
    """Link each tool with and without .sh, in the folders of cp-kafka and of apache/kafka."""
    for name in {*NAMES, "kafka-server-start", "zookeeper-server-start"}:
        image.link(f"/usr/bin/{name}", "/usr/libexec/kbroker/kafka-tool")
        for path in (f"/usr/bin/{name}.sh", f"/opt/kafka/bin/{name}", f"/opt/kafka/bin/{name}.sh"):
            image.link(path, f"/usr/bin/{name}")


def add_bill_of_materials(image: Image, below: list[dict[str, str]]) -> None:
    """List every package that the image has files of, and those of the layers below it, in CycloneDX."""
    components = [*below, *(add_debian_package(image, name) for name in debian_packages(image))]
    for path in sorted(image.at(SITE).glob("*.dist-info/METADATA")):
        metadata = message_from_string(path.read_text())
        name, version = re.sub(r"[-_.]+", "-", metadata["Name"]).lower(), metadata["Version"]
        components.append(component(name, version, f"pkg:pypi/{name}@{quote(version)}"))
    bill = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "container", "name": "kbroker", "version": __version__}},
        "components": list({each["purl"]: each for each in components}.values()),
    }
    image.at("/" / BILL).write_text(json.dumps(bill, indent=1))
    for licence in Path("/usr/share/common-licenses").iterdir():  # Debian's copyright files refer to them
        if not licence.is_symlink():
            add_compressed(image, licence)


def debian_packages(image: Image) -> list[str]:
    found = {"ca-certificates", "tzdata"}  # a generated file, and a folder that was copied whole
    for listing in Path("/var/lib/dpkg/info").glob("*.list"):
        if not image.debian_files.isdisjoint(map(Path, listing.read_text().splitlines())):
            found.add(listing.stem.partition(":")[0])
    return sorted(found)


def add_debian_package(image: Image, name: str) -> dict[str, str]:
    """Add a package's licence, and its status where scanners look in an image without dpkg. Return its component."""
    status = output("dpkg-query", "--status", name)
    image.at(f"/var/lib/dpkg/status.d/{name}").write_text(status)
    add_compressed(image, Path(f"/usr/share/doc/{name}/copyright"))
    fields, release = message_from_string(status), platform.freedesktop_os_release()["VERSION_ID"]
    source = fields.get("Source", name).split()[0]
    qualifiers = f"arch={fields['Architecture']}&distro=debian-{release}&upstream={source}"
    return component(
        name, fields["Version"], f"pkg:deb/debian/{name}@{quote(fields['Version'])}?{qualifiers}"
    )


def component(name: str, version: str, purl: str) -> dict[str, str]:
    return {"type": "library", "name": name, "version": version, "purl": purl}


def add_compressed(image: Image, path: Path) -> None:
    image.at(f"{path}.gz").write_bytes(gzip.compress(path.read_bytes(), mtime=0))


def set_owners(image: Image) -> None:
    """Give the writable folders to the user and to group 0, which OpenShift's arbitrary users belong to."""
    for folder in map(image.at, WRITABLE.split()):
        folder.mkdir(exist_ok=True)
        output("chown", "-R", f"{USER}:0", folder)
        output("chmod", "-R", "g=u", folder)
    image.at("/tmp").chmod(0o1777)


def output(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    if sys.argv[1] == "--layer":
        make_layer(*map(Path, sys.argv[2:]))
    else:
        main(*map(Path, sys.argv[1:]))
