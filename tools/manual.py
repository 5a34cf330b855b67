"""Build the manual as a site in .cache/manual/site. A broken link or anchor fails the build.

The pages link to files outside docs/ by relative paths, which work in the repository. A site cannot leave its folder, so
it is built from a copy of docs/ in which each linked file or folder is a page, and the links lead to those pages.
"""

# ruff: noqa: T201 -- a command line

from __future__ import annotations

import argparse
import html
import posixpath
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# mkdocs.yml names both folders too.
SOURCE = ROOT / ".cache/manual/source"
SITE = ROOT / ".cache/manual/site"
# The folder of the site that holds what lies outside docs/.
OUTSIDE = "repository"

# Code comes first, so that text in code is never taken for a link.
CODE_OR_LINK = re.compile(
    r"^ *(?P<fence>`{3,}).*?^ *(?P=fence)$|`[^`\n]*`|\]\((?P<path>[^)\s#:]+)(?P<anchor>#[^)\s]*)?\)",
    re.DOTALL | re.MULTILINE,
)
# An unfinished command goes on in the lines that are indented, or up to the end of its here-document.
_COMMAND = re.compile(
    r"^\$ (.*<<-? ?'?(\w+)'?.*(?:\n.*)*?\n\2$|.*(?:\\|do|&&|\|)\n.*(?:\n .*)*|.*)", re.MULTILINE
)
_CONSOLE_BLOCK = re.compile(r'(<div class="language-console highlight")>(.*?</div>)', re.DOTALL)
# The search has no weight for a page, and these name every subject: they would stand before the page of the subject.
_BACKGROUND = ("CHANGELOG", "docs/decisions/", "tests/")
_NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


class BrokenLink(Exception):
    """A page links to a path that the repository lacks."""


def site_files(root: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of each file that the site is built from."""
    waiting = sorted(path for path in (root / "docs").rglob("*") if _is_shown(path) and path.is_file())
    seen = set(waiting)
    while waiting:
        path = waiting.pop()
        place = _place_of(path, root)
        if not place.endswith(".md"):
            yield place, path.read_bytes()
            continue
        text, targets = _with_links_of_site(_markdown_of(path, root), path, root)
        yield place, text.encode()
        waiting += sorted(targets - seen)
        seen |= targets


def _is_shown(path: Path) -> bool:
    return not path.name.startswith((".", "__pycache__"))


def _place_of(path: Path, root: Path) -> str:
    """Return the path in the site's source of a file or folder of the repository."""
    inside = path.is_relative_to(root / "docs")
    place = path.relative_to(root / "docs") if inside else OUTSIDE / path.relative_to(root)
    # The site generator leaves out names that begin with a dot, such as .github.
    name = "/".join(part.lstrip(".") for part in place.parts)
    if path.is_dir():
        return f"{name}/README.md"
    return name if inside or path.suffix in (".md", ".png") else f"{name}.md"


def _markdown_of(path: Path, root: Path) -> str:
    title = f"# `{path.relative_to(root).as_posix()}`\n\n"
    if path.is_dir():
        entries = [
            f"- [{_title_of(each)}]({each.name})\n" for each in sorted(path.iterdir()) if _is_shown(each)
        ]
        return _NOT_SEARCHED + title + "".join(entries)
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        return _NOT_SEARCHED + text if path.relative_to(root).as_posix().startswith(_BACKGROUND) else text
    fence = "```" + max(re.findall("`+", text), key=len, default="")
    return f"{_NOT_SEARCHED}{title}{fence}{path.suffix[1:] or 'text'}\n{text.rstrip()}\n{fence}\n"


def _title_of(path: Path) -> str:
    if path.suffix == ".md":
        return path.read_text(encoding="utf-8").partition("\n")[0].lstrip("# ")
    return f"`{path.name}`"


def _with_links_of_site(text: str, page: Path, root: Path) -> tuple[str, set[Path]]:
    """Return a page's text with links that work in the site, and the files and folders that they lead to."""
    folder = page if page.is_dir() else page.parent
    targets = set()

    def moved(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = (folder / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(root):
            raise BrokenLink(f"{page.relative_to(root)} links to {match['path']}, which the repository lacks")
        if (target / "README.md").exists():
            target /= "README.md"
        targets.add(target)
        link = posixpath.relpath(_place_of(target, root), posixpath.dirname(_place_of(page, root)) or ".")
        return f"]({link}{match['anchor'] or ''})"

    return CODE_OR_LINK.sub(moved, text), targets


def commands_in_block(block: str) -> list[str]:
    """Return the commands of a `console` block, without prompts and output."""
    return [each[1] for each in _COMMAND.finditer(block)]


def with_texts_to_copy(page: str) -> str:
    """Return a page's HTML in which each `console` block names its commands for the theme's copy button.

    The highlighter's classes cannot tell them: it takes the further lines of a loop for output.
    """

    def marked(block: re.Match[str]) -> str:
        text = html.unescape(re.sub(r"<[^>]*>", "", block[2]))
        commands = "\n".join(commands_in_block(text))
        return f'{block[1]} data-copy="{html.escape(commands or text)}">{block[2]}'

    return _CONSOLE_BLOCK.sub(marked, page)


def build() -> None:
    shutil.rmtree(SOURCE.parent, ignore_errors=True)
    for place, content in site_files(ROOT):
        (SOURCE / place).parent.mkdir(parents=True, exist_ok=True)
        (SOURCE / place).write_bytes(content)
    if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=ROOT).returncode:
        raise SystemExit(
            f"the site was not built. Above, {OUTSIDE}/X is the file X, and any other is in docs/"
        )
    for page in SITE.rglob("*.html"):
        page.write_text(with_texts_to_copy(page.read_text(encoding="utf-8")), encoding="utf-8")
    if "data-copy=" not in (SITE / "tutorial/index.html").read_text(encoding="utf-8"):
        raise SystemExit("the copy buttons would copy prompts: fit _CONSOLE_BLOCK to the site's HTML")


def serve(port: int) -> None:
    handler = partial(SimpleHTTPRequestHandler, directory=SITE)
    try:
        server = ThreadingHTTPServer(("127.0.0.1", port), handler)
    except (OSError, OverflowError) as error:
        raise SystemExit(f"cannot listen on port {port} ({error}): name another with --port") from None
    with server, suppress(KeyboardInterrupt):
        print(f"the manual is at http://127.0.0.1:{server.server_port}/", flush=True)
        server.serve_forever()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--serve", action="store_true", help="then show the site on 127.0.0.1 until Ctrl-C")
    parser.add_argument("--port", type=int, default=8000, help="of --serve; 0: any free one (default: 8000)")
    arguments = parser.parse_args()
    try:
        build()
    except BrokenLink as error:
        raise SystemExit(str(error)) from None
    if arguments.serve:
        serve(arguments.port)


if __name__ == "__main__":
    main()
