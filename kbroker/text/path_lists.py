"""Split a list of files that is passed as one string, such as a container's environment variable or a pytest option."""

from __future__ import annotations

import os
import re


def paths_in(value: str, folder: str = "") -> list[str]:
    """Split `value` into paths at commas, colons and whitespace. Relative paths are resolved against `folder`.

    If the value or one of its parts is the path of an existing file, it is not split further.
    """

    def split(text: str, separators: str) -> list[str]:
        if os.path.exists(os.path.join(folder, text)):
            return [text]
        return [part.strip() for part in re.split(separators, text) if part.strip()]

    paths = [path for part in split(value, r"[,:\n]") for path in split(part, r"\s")]
    return [os.path.join(folder, path) for path in paths or [value]]
