"""Build the images that the tests use, or run a command beside their engine.

python -m tools.image build [--source] [--extras NAMES]    kbroker:test and kbroker:test-full, saved in .cache/image
python -m tools.image run COMMAND...                       COMMAND reaches the engine and its published ports
"""

from __future__ import annotations

import argparse
import os
import subprocess
from pathlib import Path

from tools import engine

ROOT = Path(__file__).resolve().parent.parent
IMAGE = "kbroker:test"
FULL_IMAGE = f"{IMAGE}-full"
ARCHIVE = ROOT / ".cache" / "image" / "kbroker.tar"


def build(*, compiled: bool = True, extras: str = "") -> None:
    """Build both images and save them as ARCHIVE. pip trusts the certificate authorities that this machine trusts."""
    options = [f"--build-arg=COMPILE={str(compiled).lower()}", f"--build-arg=EXTRAS={extras}"]
    authorities = Path(os.environ.get("PIP_CERT") or "/etc/ssl/certs/ca-certificates.crt")
    if authorities.is_file():
        options.append(f"--secret=id=ca,src={authorities}")
    ARCHIVE.parent.mkdir(parents=True, exist_ok=True)
    with engine.running(for_build=True) as docker:
        if docker.is_private:
            options.append("--network=host")
        words = ["DOCKER_BUILDKIT=1", "docker", "build", "-f", "docker/Dockerfile", *options]
        # The first build makes all layers of the second.
        for target in (["--target=full", "-t", FULL_IMAGE], ["-t", IMAGE]):
            subprocess.run(docker.command(*words, *target, "."), cwd=ROOT, check=True)
        subprocess.run(docker.command("docker", "save", "-o", ARCHIVE, IMAGE, FULL_IMAGE), check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    subcommands = parser.add_subparsers(dest="verb", required=True)
    building = subcommands.add_parser("build")
    building.add_argument("--source", action="store_true", help="do not compile with mypyc")
    building.add_argument("--extras", default="", help="extras of the package, separated by commas")
    subcommands.add_parser("run").add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    try:
        if arguments.verb == "build":
            build(compiled=not arguments.source, extras=arguments.extras)
        else:
            with engine.running() as docker:
                raise SystemExit(subprocess.call(docker.command(*arguments.command)))
    except (engine.NoEngine, subprocess.CalledProcessError) as error:
        raise SystemExit(str(error)) from None


if __name__ == "__main__":
    main()
