"""The commands in the `console` blocks of a page, and the output that it shows for them."""

import re


def commands_in(text):
    """Return each command with the lines that the page shows as its output."""
    blocks = "".join(re.findall(r"^```console\n(.*?)^```$", text, re.DOTALL | re.MULTILINE))
    return re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", blocks, re.MULTILINE)


def as_pattern(shown):
    """Return the pattern of an output in which `...` stands for any text."""
    return ".*".join(map(re.escape, shown.split("...")))
