"""A plug-in for `make oldest`: before click 8.2, CliRunner keeps stderr apart only if it is told to."""

import inspect
from functools import partialmethod

from click.testing import CliRunner

if "mix_stderr" in inspect.signature(CliRunner).parameters:
    CliRunner.__init__ = partialmethod(CliRunner.__init__, mix_stderr=False)
