"""Builds the arguments of a `kbroker quota set` command that the command line or the console suggests to the user."""

from __future__ import annotations

from collections.abc import Iterable, Mapping


def quota_arguments(names: Mapping[str, str | None], limits: Iterable[str]) -> list[str]:
    """Return the options that select a quota entity, followed by `limits`. A name of None selects the default entity."""
    options = ([f"--default-{kind}"] if name is None else [f"--{kind}", name] for kind, name in names.items())
    return [*(word for option in options for word in option), *limits]
