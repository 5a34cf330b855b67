"""Try the lower bounds of pyproject.toml in an environment of their own. Further arguments go to pytest.

The wheel is installed beside an application's FastAPI, which must keep its starlette. Then every dependency is set to
its lower bound, and the tests that use these libraries run. pytest and the clients come from the calling environment.
"""

# ruff: noqa: T201 -- a command line

from __future__ import annotations

import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools import dist

FASTAPI = "fastapi==0.115.12"
ITS_STARLETTE = "0.46.2"

# Each dependency with a lower bound, and the tests that use it.
TESTS = {
    "click": "cli/test_main.py cli/test_completion.py cli/advice/test_kafka_hints.py cli/topic/test_commands.py",
    "cramjam": "protocol/test_compression.py",
    "crc32c": "protocol/test_markers.py",
    "cryptography": "cli/setup/test_certs.py security/test_java_stores.py",
    "googleapis-common-protos": "schemas/test_protobuf.py",
    "grpcio-tools": "schemas/test_protobuf.py",
    "h11": "admin/test_port.py client/test_registry_client.py",
    "httptools": "registry/test_http.py",
    "jinja2": "console/test_display.py",
    "jmespath": "client/search/test_record_filters.py",
    "joserfc": "security/sasl/test_tokens.py",
    "jsonschema": "schemas/test_json_schema.py schemas/test_protobuf_data.py schemas/test_numbers.py"
    " schemas/test_json_patterns.py",
    "msgspec": "peers/test_hello.py cluster/test_commands.py cluster/test_journal.py cluster/test_state.py"
    " client/test_decoding.py",
    "obstore": "bucket/test_cloud.py",
    "opentelemetry-exporter-otlp-proto-http": "tracing",
    "opentelemetry-sdk": "tracing",
    "prometheus-client": "observe/test_exposition.py admin/test_metrics.py",
    "protobuf": "schemas/test_protobuf.py schemas/test_protobuf_data.py",
    "pyyaml": "provisioning/test_file.py",
    "referencing": "schemas/test_json_schema.py",
    "regress": "schemas/test_json_patterns.py",
    "rich": "cli/terminal/test_output.py cli/terminal/test_table_layout.py",
    "starlette": "console/test_access.py console/test_pages.py",
    "uvicorn": "console/test_access.py registry/test_http.py",
    "xxhash": "protocol/test_lz4_blocks.py",
    "zlib-ng": "protocol/test_usual_frames.py",
}
# An old OpenTelemetry or jsonschema chooses these packages itself.
NOT_CONSTRAINED = ("opentelemetry-", "wrapt", "jsonschema-specifications")


def lower_bounds(project: dict) -> dict[str, str]:
    """Return the lower bound of each dependency and of each extra's. A pinned dependency has none."""
    extras = [each for extra in project["optional-dependencies"].values() for each in extra]
    bounds = {}
    for requirement in map(Requirement, [*project["dependencies"], *extras]):
        versions = {each.operator: each.version for each in requirement.specifier}
        if ">=" in versions:
            bounds[canonicalize_name(requirement.name)] = versions[">="]
        elif "==" not in versions:
            raise SystemExit(f"{requirement} has no lower bound: add >= in pyproject.toml")
    return bounds


def other_constraints(bounds: dict[str, str]) -> str:
    """Return the lines of constraints.txt for the packages that the dependencies bring with them."""
    lines = [line for line in dist.CONSTRAINTS.read_text().splitlines() if not line.startswith("#")]
    names = {line: canonicalize_name(line.partition("==")[0]) for line in lines}
    return "\n".join(
        line for line, name in names.items() if name not in bounds and not name.startswith(NOT_CONSTRAINED)
    )


def install(folder: Path, bounds: dict[str, str]) -> Path:
    """Make the environment in a folder, check it beside FastAPI, and return its Python."""
    python, constraints = folder / "venv/bin/python", folder / "constraints.txt"
    constraints.write_text(other_constraints(bounds))
    pip = (sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-compile")
    pip += ("--constraint", constraints)
    pins = {name: f"{name}=={version}" for name, version in bounds.items()}
    starlette = pins.pop("starlette")

    _run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", folder)
    (wheel,) = folder.glob("*.whl")
    _run(sys.executable, "-m", "venv", "--without-pip", folder / "venv")
    _run(*pip, FASTAPI)
    _run(*pip, f"{wheel}[bucket,registry,tracing]", *pins.values())
    found = _run(python, "-c", "import starlette; print(starlette.__version__)").strip()
    if found != ITS_STARLETTE:
        raise SystemExit(f"the wheel replaced starlette {ITS_STARLETTE} of {FASTAPI} by {found}")
    _run(python, "-c", "import fastapi; fastapi.FastAPI()")
    dist.try_command(python.with_name("kbroker"), folder, compiled=False)
    print(f"the wheel works beside {FASTAPI}", flush=True)

    _run(*pip, starlette)
    # Behind its own packages, so that those win.
    own = Path(_run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip())
    (own / "test-tools.pth").write_text(sysconfig.get_path("purelib"))
    return python


def _run(*words: str | Path) -> str:
    done = subprocess.run(words, cwd=dist.ROOT, capture_output=True, text=True, timeout=dist.COMMAND_LIMIT_S)
    if done.returncode:
        raise SystemExit(f"{' '.join(map(str, words))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def main(pytest_arguments: list[str]) -> int:
    bounds = lower_bounds(tomllib.loads((dist.ROOT / "pyproject.toml").read_text())["project"])
    if untested := bounds.keys() - TESTS.keys():
        raise SystemExit(f"name the tests that use {', '.join(sorted(untested))} in tools/oldest.py")
    print(*(f"{name} {version}" for name, version in bounds.items()), sep=", ", flush=True)
    tests = sorted({f"tests/{path}" for name in bounds for path in TESTS[name].split()})
    with tempfile.TemporaryDirectory(prefix="kbroker-oldest-") as folder:
        pytest = [install(Path(folder), bounds), "-m", "pytest", "-p", "tests.support.old_click"]
        command = [*pytest, *tests, *pytest_arguments]
        return subprocess.run(command, cwd=dist.ROOT, timeout=dist.COMMAND_LIMIT_S).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
