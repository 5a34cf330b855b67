"""Splits a list of files that is given as one value, such as a variable of the image or an option of pytest."""

from __future__ import annotations

import os
import re


def paths_in(value: str, folder: str = "") -> list[str]:
    """Return the paths between commas, colons, line ends or spaces. Relative ones begin at `folder`.

    A value or a part that names an existing file stays one path, whatever characters it has.
    """

    def split(text: str, separators: str) -> list[str]:
        if os.path.exists(os.path.join(folder, text)):
            return [text]
        return [part.strip() for part in re.split(separators, text) if part.strip()]

    paths = [path for part in split(value, r"[,:\n]") for path in split(part, r"\s")]
    return [os.path.join(folder, path) for path in paths or [value]]
