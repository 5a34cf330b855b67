"""The schemas that a file in a git work tree may name. No broker runs here."""

from pathlib import Path

import pytest

from kbroker.provisioning.definitions import WrongDefinition
from kbroker.provisioning.files import Files

SCHEMA = '"string"'


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Enter a work tree in the home directory. Both have schemas, and links lead from the tree to each."""
    names = (
        "secret",
        "project-other/secret",
        "project/order",
        "project/.git/secret",
        "project/sub/.GIT/secret",
    )
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / f"{name}.avsc").write_text(SCHEMA)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("HOME", str(tmp_path))
    Path("deploy").mkdir()
    links = {"in.avsc": "order.avsc", "out.avsc": "../secret.avsc", "up": "..", "git": ".git", "loop": "loop"}
    for name, target in links.items():
        Path(name).symlink_to(target)


def schema_at(path, file="deploy/kafka.yaml", *, within_work_trees=True):
    Path(file).write_text(f"schemas:\n  - {{subject: orders, file: '{path}'}}")
    [subject] = Files.at([file], within_work_trees=within_work_trees).definitions.schemas
    return subject.schema


@pytest.mark.parametrize(
    "path", ["../order.avsc", "../in.avsc", "~/project/order.avsc", "../up/project/in.avsc"]
)
def test_a_schema_anywhere_in_the_work_tree_is_read(path):
    assert SCHEMA == schema_at(path)


def test_a_json_schema_needs_a_keyword_only_if_it_is_read_from_a_file():
    Path("login.json").write_text(text := '{"owner": "shop"}')
    Path("file.yaml").write_text("schemas:\n  - {subject: orders, type: json, file: login.json}")
    Path("inline.yaml").write_text(f"schemas:\n  - {{subject: orders, type: json, schema: '{text}'}}")

    assert [text] == [each.schema for each in Files.at(["inline.yaml"]).definitions.schemas]
    with pytest.raises(WrongDefinition, match=r"login\.json has no JSON Schema keyword"):
        Files.at(["file.yaml"])


@pytest.mark.parametrize(
    ("path", "where"),
    [
        ("~/secret.avsc", "outside the git work tree"),
        ("../../secret.avsc", "outside the git work tree"),
        ("../../project-other/secret.avsc", "outside the git work tree"),
        ("../out.avsc", "outside the git work tree"),
        ("../up/secret.avsc", "outside the git work tree"),
        ("../.git/secret.avsc", "into .git"),
        ("../git/secret.avsc", "into .git"),
        ("../sub/.GIT/secret.avsc", "into .git"),
    ],
)
def test_any_other_schema_is_refused_with_the_flag_that_allows_it(path, where):
    with pytest.raises(WrongDefinition, match=f"line 2: .* points {where}.* --allow-outside-schemas"):
        schema_at(path)
    assert SCHEMA == schema_at(path, within_work_trees=False)


def test_a_refusal_does_not_tell_whether_a_file_outside_exists():
    with pytest.raises(WrongDefinition, match="points outside"):
        schema_at("~/absent.avsc")
    with pytest.raises(WrongDefinition, match="cannot be read"):
        schema_at("absent.avsc")


def test_a_loop_of_links_does_not_hide_the_link_behind_it():
    with pytest.raises(WrongDefinition, match=r"cannot be read|points outside"):
        schema_at("../loop/../out.avsc")


def test_a_file_outside_any_work_tree_names_any_schema():
    assert SCHEMA == schema_at("project/.git/secret.avsc", "../kafka.yaml")


def test_a_link_to_a_file_in_a_work_tree_does_not_lift_the_limit():
    Path("../kafka.yaml").symlink_to("project/kafka.yaml")

    with pytest.raises(WrongDefinition, match="points outside"):
        schema_at("secret.avsc", "../kafka.yaml")


def test_a_repository_that_a_file_called_git_names_is_not_read():
    Path(".git").rename("repository")
    Path(".git").write_text("gitdir: repository\n")

    assert SCHEMA == schema_at("../order.avsc")
    with pytest.raises(WrongDefinition, match=r"into \.git"):
        schema_at("../repository/secret.avsc")


def test_a_password_may_lie_outside_the_work_tree():
    Path("kafka.yaml").write_text("users: [{name: ann, password_file: ~/secret.avsc}]")

    assert {"ann": SCHEMA} == Files.at(["kafka.yaml"], within_work_trees=True).passwords({}).found
