"""The site's source has a page for all that the manual links to, and its navigation has every page."""

import posixpath
import re

import pytest
import yaml

from tools import manual


def site_of(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return {place: content.decode() for place, content in manual.site_files(root.resolve())}


def test_a_page_outside_the_manual_joins_the_site_and_links_back(tmp_path):
    site = site_of(
        tmp_path, {"docs/a.md": "[news](../NEWS.md#new)", "NEWS.md": "[a](docs/a.md)", "OTHER.md": ""}
    )

    assert {"a.md": "[news](repository/NEWS.md#new)", "repository/NEWS.md": "[a](../a.md)"} == site


def test_a_linked_file_is_shown_as_code_whatever_it_holds(tmp_path):
    site = site_of(tmp_path, {"docs/a.md": "[ci](../.ci/x.yaml)", ".ci/x.yaml": "```\n[no link](gone)\n"})

    assert "[ci](repository/ci/x.yaml.md)" == site["a.md"]
    assert site["repository/ci/x.yaml.md"].endswith("``````yaml\n```\n[no link](gone)\n``````\n")


def test_a_linked_folder_is_a_list_of_its_titles(tmp_path):
    site = site_of(tmp_path, {"docs/a.md": "[why](why)", "docs/why/1.md": "# 1: one\n"})

    assert "[why](why/README.md)" == site["a.md"]
    assert site["why/README.md"].endswith("\n- [1: one](1.md)\n")


def test_the_search_leaves_out_the_changelog_and_the_decisions(tmp_path):
    pages = {"docs/a.md": "[new](../CHANGELOG.md)", "CHANGELOG.md": "", "docs/decisions/1.md": ""}

    site = site_of(tmp_path, pages)

    assert 3 == len(site)
    assert ["a.md"] == [place for place, text in site.items() if "search:\n  exclude: true" not in text]


def test_code_and_other_hosts_stay_as_they_are(tmp_path):
    text = "`f[0](x)` [a](https://example.com/a) [b](#b)\n\n    ```python\n    f[0](x)\n    ```\n"

    assert {"a.md": text} == site_of(tmp_path, {"docs/a.md": text})


@pytest.mark.parametrize("link", ["gone.md", "../.."])
def test_a_link_to_what_the_repository_lacks_names_its_page(link, tmp_path):
    with pytest.raises(manual.BrokenLink, match=f"docs/a.md links to {link},"):
        site_of(tmp_path, {"docs/a.md": f"[x]({link})"})


def test_the_commands_of_the_first_page_are_the_tested_ones_of_the_readme():
    def commands(page):
        return re.findall(r"^\$ (.*?)(?: +#.*)?$", (manual.ROOT / page).read_text(), re.MULTILINE)

    assert commands("README.md")[:3] == commands("docs/README.md")


def pages_in(entry):
    if isinstance(entry, str):
        return {entry}
    return set().union(*map(pages_in, entry.values() if isinstance(entry, dict) else entry))


def parts():
    navigation = yaml.safe_load((manual.ROOT / "mkdocs.yml").read_text())["nav"]
    return {name: entries for part in navigation for name, entries in part.items()}


def own_pages():
    docs = manual.ROOT / "docs"
    paths = [*docs.glob("*.md"), *docs.glob("reference/*.md"), *docs.glob("internals/*.md")]
    return {path.relative_to(docs).as_posix() for path in paths}


def test_the_navigation_has_three_parts_with_every_page_and_no_other():
    assert ["Guide", "Reference", "Internals"] == list(parts())
    assert set() == own_pages() - pages_in(parts()), "add these to mkdocs.yml"
    assert set() == pages_in(parts()) - set(dict(manual.site_files(manual.ROOT)))


@pytest.mark.parametrize(
    "part, overview",
    [("Guide", "README.md"), ("Reference", "reference/README.md"), ("Internals", "internals/README.md")],
)
def test_the_overview_of_a_part_links_to_each_of_its_pages(part, overview):
    text, folder = (manual.ROOT / "docs" / overview).read_text(), posixpath.dirname(overview) or "."

    pages = pages_in(parts()[part]) & own_pages()

    assert {overview} == {page for page in pages if f"]({posixpath.relpath(page, folder)})" not in text}


def test_the_index_of_the_decisions_has_each_by_its_title():
    folder = manual.ROOT / "docs/decisions"
    titles = {(page.read_text().splitlines()[0][2:], page.name) for page in folder.glob("0*.md")}

    assert titles == set(
        re.findall(r"^- \[(.*)\]\((.*)\)$", (folder / "README.md").read_text(), re.MULTILINE)
    )


def words_of(pattern):
    """Count as `cat PATTERN | wc -w` does."""
    return sum(len(path.read_text().split()) for path in manual.ROOT.glob(pattern))


def test_the_architecture_stays_a_map():
    assert 0 < words_of("docs/architecture.md") <= 2_000, "move details to a page of the design"


CELL_WORDS_MAX = 49
GENERATED = {
    "configuration.md",
    *(f"reference/{name}.md" for name in ("alerts", "chart-values", "commands", "metrics")),
}


def long_cells(text):
    rows = re.findall(r"^ *\|.*", text, re.MULTILINE)
    return [
        cell for row in rows for cell in re.split(r"(?<!\\)\|", row) if len(cell.split()) > CELL_WORDS_MAX
    ]


def test_a_cell_is_long_from_fifty_words_on_and_an_escaped_bar_does_not_end_it():
    short, long = "word " * 49, "word " * 25 + r"\| " + "word " * 24

    assert [long] == long_cells(f"{long}\n\n|{short}|{long}|\n")


def test_the_guide_and_the_reference_have_no_long_cells():
    pages = ((pages_in(parts()["Guide"]) | pages_in(parts()["Reference"])) & own_pages()) - GENERATED

    found = [(page, cell) for page in pages for cell in long_cells((manual.ROOT / "docs" / page).read_text())]

    assert {"cli.md", "reference/limits.md"} <= pages
    assert [] == found, "make a section of each of these cells"


def test_the_copy_button_gets_the_commands_without_prompts_and_output():
    code = '<span>$ </span>for a in 1; do\n<span class="go">  echo &quot;&lt;b&gt;&quot;; done</span>\nout\n$ ls\n'
    block = '<div class="language-console highlight"{}><pre><code>' + code + "</code></pre></div>"
    python = '<div class="language-python highlight"><pre><code>$ x</code></pre></div>'

    marked = manual.with_texts_to_copy(block.format("") + python)

    assert (
        block.format(' data-copy="for a in 1; do\n  echo &quot;&lt;b&gt;&quot;; done\nls"') + python == marked
    )
