"""Every page and anchor that a message, an alert or the chart cites exists.

A citation is a path from the repository's root, such as `docs/backup.md#encryption`. `test_docs.py` checks the links
between pages.
"""

import ast
import re

from tests.support.anchors import anchors
from tests.support.peers import ROOT

CITATION = re.compile(r"(?:docs|helm)/[\w/.-]+\.md(?:#[\w-]+)?")
SHIPPED = (
    "helm/**/*",
    "docker/**/*",
    "packaging/**/*",
    "kbroker/**/*.html",
    "kbroker/**/*.yaml",
    "tools/gke.py",
)


def messages_in(source):
    """Return the strings of a module that users can see. Docstrings are help texts only in the command line."""
    text = source.read_text()
    nodes = list(ast.walk(ast.parse(text))) if ".md" in text else []
    is_help = source.is_relative_to(ROOT / "kbroker/cli")
    docstrings = set() if is_help else {node.value for node in nodes if isinstance(node, ast.Expr)}
    return [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]


def exists(citation):
    path, _, anchor = citation.partition("#")
    page = ROOT / path
    return page.is_file() and (not anchor or anchor in anchors(page.read_text()))


def test_the_pages_and_anchors_that_messages_alerts_and_the_chart_cite_exist():
    files = [path for pattern in SHIPPED for path in ROOT.glob(pattern) if path.is_file()]
    texts = [path.read_text(errors="replace") for path in files if path.suffix != ".md"]
    texts += [text for source in ROOT.glob("kbroker/**/*.py") for text in messages_in(source)]

    cited = set(CITATION.findall("\n".join(texts)))

    assert {"docs/lost-majority.md", "docs/resizing.md#rack-awareness"} <= cited
    assert [] == sorted(citation for citation in cited if not exists(citation))
