"""The build hook that compiles: what it leaves behind. That it compiles is seen by whatever runs on its build."""

from __future__ import annotations

import importlib.util
import os
import re
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.support.python_runs import run_python

HOOK = Path(__file__).parents[2] / "packaging" / "compile.py"


@pytest.fixture
def compile_py():
    """The module; no package holds it."""
    spec = importlib.util.spec_from_file_location("kbroker_compile_hook", HOOK)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """Where temporary folders are made."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A project of one module; the hook goes there."""
    folder = tmp_path / "project"
    (folder / "packaging").mkdir(parents=True)
    (folder / "packaging/compiled-modules.txt").write_text("one\n")
    monkeypatch.chdir(folder)
    return folder


def hook(compile_py, root):
    return compile_py.CompileHook(str(root), {}, None, None, str(root / "dist"), "wheel")


def build_data():
    return {"force_include": {}}


@pytest.mark.slow
def test_a_module_that_does_not_compile_leaves_no_folder(compile_py, root, temporary, capfd):
    (root / "one.py").write_text("def broken(:\n")

    with pytest.raises(SystemExit):
        hook(compile_py, root).initialize("standard", build_data())

    assert [] == list(temporary.iterdir())
    assert "one.py:1: error" in "".join(capfd.readouterr())


def test_the_folder_is_there_until_the_wheel_is_packed(compile_py, root, temporary, monkeypatch):
    def compiled(root, modules, work):
        (work / "one.so").write_bytes(b"\x7fELF")
        return {"one.so": work / "one.so"}

    monkeypatch.setattr(compile_py, "_compile", compiled)
    one, data = hook(compile_py, root), build_data()

    one.initialize("standard", data)

    [(built, name)] = data["force_include"].items()
    assert (b"\x7fELF", "one.so") == (Path(built).read_bytes(), name)
    one.finalize("standard", data, "kbroker.whl")
    assert [] == list(temporary.iterdir())


def test_an_editable_install_makes_no_folder(compile_py, root, temporary):
    one, data = hook(compile_py, root), build_data()

    one.initialize("editable", data)
    one.finalize("editable", data, "kbroker.whl")

    assert ([], {}) == (list(temporary.iterdir()), data["force_include"])


@pytest.mark.slow
def test_only_the_generated_functions_that_import_a_module_are_marked_as_cold(compile_py, root):
    """This fails if a new version of mypyc names or formats these functions differently."""
    from mypyc.build import mypycify

    modules = ["one.py", "two.py"]  # mypyc uses other names if there is only one module
    for module in modules:
        (root / module).write_text("def served() -> int:\n    return 1\n")
    shared = mypycify([*compile_py.MYPY_OPTIONS, *modules], group_name="kbroker")[0]

    declarations = compile_py.cold_declarations("".join(Path(each).read_text() for each in shared.sources))

    assert [
        "CPyDef_one_____top_level__",
        "CPyExec_one",
        "CPyExec_one__impl",
        "CPyInitOnly_one",
        "CPyInit_one",
    ] == sorted(re.findall(r"(CPy\w+_one\w*)\(", declarations))


DELEGATING = """
from collections.abc import Generator

def outer(inner: Generator[object, None, None]) -> Generator[object, None, None]:
    yield from inner
"""
THROWING = """
import one

class Inner:
    def __iter__(self): return self
    def __next__(self): return None
    def throw(self, *arguments): return arguments

steps = one.outer(Inner())
next(steps)
print(steps.throw(OSError("full")))
"""


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")
def test_a_compiled_yield_from_passes_an_exception_as_one_argument(compile_py, root, monkeypatch):
    """Python 3.12 and later warn about three arguments, and a warning that is an error replaces the exception."""
    (root / "one.py").write_text(DELEGATING)
    monkeypatch.setenv(compile_py.OPTIMIZATION_VARIABLE, "0")
    built = compile_py._compile(root, ["one.py"], root / "work")

    done = run_python(THROWING, PYTHONPATH=os.path.commonpath([each.parent for each in built.values()]))

    assert ("(OSError('full'),)\n", "") == (done.stdout, done.stderr)


LOADING = """
import sys
import kbroker.{}
print(kbroker.{}.served(), *sorted(name for name in sys.modules if name.endswith("__mypyc")))
"""


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")
def test_the_broker_and_the_tools_load_only_their_own_library(compile_py, root, monkeypatch):
    modules = ["kbroker/turn.py", "kbroker/client/bodies.py"]
    (root / "kbroker/client").mkdir(parents=True)
    for module in ("kbroker/__init__.py", "kbroker/client/__init__.py", *modules):
        (root / module).write_text("def served() -> int:\n    return 1\n")
    monkeypatch.setenv(compile_py.OPTIMIZATION_VARIABLE, "0")
    for name, path in compile_py._compile(root, modules, root / "work").items():
        shutil.copy(path, root / name)

    loaded = [
        run_python(LOADING.format(name, name), PYTHONPATH=str(root)).stdout
        for name in ("turn", "client.bodies")
    ]

    assert ["1 kbroker__mypyc\n", "1 kbroker_tools__mypyc\n"] == loaded
