"""A build hook: compiles the path of a Produce, a Fetch and a commit (docs/decisions/0010: what that gains, and why so).

The modules are named in compiled-modules.txt. They stay ordinary Python, checked by mypy --strict; mypyc makes an extension
of each, and where there is none for the Python at hand the module beside it is imported. Off unless asked for:

    HATCH_BUILD_HOOK_ENABLE_CUSTOM=true python -m pip wheel --no-deps .

With KBROKER_COMPILE_CACHE=FOLDER the generated C and the extensions stay there. If the next build generates the same C,
as after most changes of other modules, the C compiler does not run. KBROKER_COMPILE_OPTIMIZATION=0 makes a slower build in
a fraction of the time, for tests.

The code goes into two shared libraries, one for the broker and one for the tools, because a process loads a whole library
as soon as it imports one of its modules. The libraries are compiled independently, and call each other as Python code does.

An editable install is never compiled: what is edited would not be what runs.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

MODULES = "packaging/compiled-modules.txt"
# The modules of these folders go into the tools' library. A broker must not import any that are compiled.
TOOL_FOLDERS = ("kbroker/cli/", "kbroker/client/", "kbroker/schemas/")
# The types are checked by `make types`; here an error would only be one in a library that is not installed.
MYPY_OPTIONS = ("--config-file=", "--ignore-missing-imports", "--follow-imports=silent")
# For this warning of -Wall, gcc reads the lines of the 47 MB of generated C again and again: for minutes.
_QUIET = "-Wno-misleading-indentation"
# Python needs only the functions `PyInit_*`. The table of all other names would stay in every broker's memory.
C_OPTIONS: tuple[str, ...] = (_QUIET, "-fvisibility=hidden")
if sys.platform == "linux":  # a call of the interpreter takes one jump less
    C_OPTIONS += ("-fno-plt",)
# Each module has a tiny extension of its own. With its code in the pages of its constants, it takes 3 pages and not 5.
LINKER_OPTIONS = ("-Wl,-z,noseparate-code",) if sys.platform == "linux" else ()
# The first line of each generated function that runs only once, when its module is imported.
_IMPORT_FUNCTION = re.compile(
    r"(?m)^ *((?:static )?(?:char |int |PyObject \*)(?:CPyDef_\w+___top_level__|CPy(?:Init|InitOnly|Exec)_\w+)"
    r"\((?:void|PyObject \*module)\))(?: \{)?$"
)
# The file of mypyc's runtime library that passes an exception on to the generator behind a `yield from`.
_DELEGATION_FILE = "misc_ops.c"
CACHE_VARIABLE = "KBROKER_COMPILE_CACHE"
OPTIMIZATION_VARIABLE = "KBROKER_COMPILE_OPTIMIZATION"


class CompileHook(BuildHookInterface[Any]):
    """What hatchling calls before and after it packs a wheel."""

    PLUGIN_NAME = "custom"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile, and have the extensions packed beside their sources."""
        if version == "editable":
            return
        names = (Path(self.root) / MODULES).read_text().split()
        modules = [name.replace(".", "/") + ".py" for name in names]
        # hatchling calls `finalize` of a wheel that was packed; where packing fails, the folder goes with this process
        self._work = tempfile.TemporaryDirectory(prefix="kbroker-compile-")
        try:
            built = _compile(
                Path(self.root), modules, Path(os.environ.get(CACHE_VARIABLE) or self._work.name)
            )
        except BaseException:  # mypyc says SystemExit
            self._work.cleanup()
            raise
        build_data["force_include"].update({str(path): name for name, path in built.items()})
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Leave nothing behind."""
        if version != "editable":
            self._work.cleanup()


def _compile(root: Path, modules: list[str], work: Path) -> dict[str, Path]:
    """Extensions of `modules`: where they belong in the wheel -> where they are."""
    os.chdir(root)
    libraries: dict[str, list[str]] = {}
    for module in modules:
        name = "kbroker_tools" if module.startswith(TOOL_FOLDERS) else "kbroker"
        libraries.setdefault(name, []).append(module)
    built: dict[str, Path] = {}
    for name, members in libraries.items():
        built |= _compile_library(name, members, work / name)
    return built


def _compile_library(name: str, modules: list[str], work: Path) -> dict[str, Path]:
    from mypyc.build import mypycify
    from setuptools import Distribution

    extensions = mypycify(
        [*MYPY_OPTIONS, *modules],
        opt_level=os.environ.get(OPTIMIZATION_VARIABLE, "2"),
        debug_level="0",
        target_dir=str(work / "c"),
        group_name=name,
    )
    shared = extensions[0]  # it has the code of all modules, and the other extensions only load it
    cold_header = work / "cold.h"
    c_code = "\n".join(Path(each).read_text(encoding="utf-8") for each in shared.sources)
    cold_header.write_text(cold_declarations(c_code))
    shared.extra_compile_args = [*shared.extra_compile_args, "-include", str(cold_header)]
    corrected = _correct_delegation(work / "runtime")
    shared.include_dirs = [str(corrected.parent), *shared.include_dirs]
    shared.depends = [*shared.depends, str(corrected)]
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *C_OPTIONS]
        extension.extra_link_args = [*extension.extra_link_args, *LINKER_OPTIONS]
    command: Any = Distribution({"name": "kbroker", "ext_modules": extensions}).get_command_obj("build_ext")
    command.build_lib, command.build_temp = str(work / "lib"), str(work / "temp")
    command.ensure_finalized()
    command.run()
    return {str(path.relative_to(work / "lib")): path for path in map(Path, command.get_outputs())}


def _correct_delegation(folder: Path) -> Path:
    """Write a copy of mypyc's runtime file in which `yield from` calls `throw` with one argument, and return its path.

    mypyc passes three arguments, which Python 3.12 deprecates. If warnings are errors, an interpreted generator would
    not receive the exception, and the broker would handle a DeprecationWarning instead of, for example, a full disk.
    """
    from mypyc.build import include_dir, write_file

    original = Path(include_dir(), _DELEGATION_FILE).read_text(encoding="utf-8")
    copy = folder / _DELEGATION_FILE
    # An unchanged file keeps its modification time, so a cached build stays valid.
    write_file(str(copy), original.replace("(_m, type, value, traceback, NULL)", "(_m, value, NULL)"))
    return copy


def cold_declarations(c_code: str) -> str:
    """Return C declarations that mark the functions that import a module as cold.

    The compiler optimizes cold functions for size, and places them together. Otherwise they are scattered over the
    library, and Linux maps up to 64 KiB of unused code around each of them into every broker's memory.
    """
    declarations = [f"__attribute__((cold)) {each};\n" for each in _IMPORT_FUNCTION.findall(c_code)]
    # The declarations come before Python.h, which defines PyObject as this struct.
    return "struct _object;\n" + "".join(declarations).replace("PyObject", "struct _object")
