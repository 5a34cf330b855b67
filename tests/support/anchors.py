"""The names by which a link can lead into a page of Markdown."""

import re


def anchor_of(heading):
    """Return a heading's anchor, as GitHub makes it."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(text):
    """Return the anchors of a page's headings, and those of moved sections that stand before a link or a heading."""
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    moved = re.findall(r'<a id="([\w-]+)"></a>(?=(?:\s|<a id="[\w-]+"></a>)*[\[#])', text)
    return {*map(anchor_of, headings), *moved}
