"""The build of the Go programs that tests run. Programs that a benchmark times must not use it."""

from __future__ import annotations

from pathlib import Path

# With an empty cache Go compiles its standard library too, which takes longer than any of these programs runs. All
# builds have the same options, so that they share what is compiled. GOGC spares the compiler most garbage collections.
VARIABLES = ("CGO_ENABLED=0", "GOGC=400")
OPTIONS = ("-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")


def build_command(program: Path, package: str = ".") -> list[str]:
    """Return the command that builds a static program, without optimisation and debug information."""
    return ["env", *VARIABLES, "go", "build", *OPTIONS, "-o", str(program), package]
