"""`make mutants` lists the changes that no test notices, and only those."""

import ast
import os
import selectors
import subprocess
import sys
from pathlib import Path

import pytest

from tools.mutants import changes
from tools.mutants.mutations import mutants_of
from tools.mutants.ranking import CHANGED_TESTS_MAX, FILES_MAX, Ranking, file_of
from tools.mutants.workspace import workspace

ROOT = Path(__file__).parents[2]
BANK = '''\
def withdraw(account, amount):
    """Take money out."""
    if amount > account["balance"] and "limit" not in account:
        raise ValueError(amount)
    account["balance"] -= amount
    account["withdrawals"] += 1
'''
CLOSE = """\
def close(account):
    account.clear()
"""
TEST = """\
from bank import withdraw

def test_the_balance_falls():
    account = {"balance": 5, "withdrawals": 0}
    withdraw(account, 2)
    assert 3 == account["balance"]
"""


class Clone:
    """A repository with one commit, which has `bank.py` and a test of it."""

    def __init__(self, folder):
        self.folder = folder
        self.write({".gitignore": ".cache\n__pycache__\n", "pytest.ini": "", "bank.py": BANK})
        self.write({"tests/test_bank.py": TEST})
        self.git("init", "--initial-branch=main")
        self.commit()

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_text(text)

    def git(self, *words):
        identity = "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"
        subprocess.run(["git", *identity, *words], cwd=self.folder, check=True, capture_output=True)

    def commit(self):
        self.git("add", "-A")
        self.git("commit", "-m", "Change")

    def mutants(self, *options, code=1):
        environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-P", "-m", "tools.mutants", *options]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=environment,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert code == done.returncode, done.stdout + done.stderr
        return done.stderr if code == 2 else done.stdout.splitlines()

    def catches(self):
        lines = (self.folder / ".cache/mutants/report.txt").read_text().splitlines()
        return [each for each in lines if " is caught by " in each]


@pytest.fixture
def clone(tmp_path):
    (folder := tmp_path / "a clone").mkdir()
    return Clone(folder)


def untested(reason, *lines):
    return [f"Lines that were not tested, because {reason}:", *(f"  {each}" for each in lines)]


def total(caught=0, survived=0, not_tested=0):
    count = caught + survived + not_tested
    return f"mutants: {count}, caught: {caught}, survived: {survived}, not tested: {not_tested}"


@pytest.mark.slow
def test_survivors_and_lines_that_no_test_runs_are_listed_and_the_clone_is_not_changed(clone):
    assert [
        *untested("none of the tests that were tried runs them", "bank.py: 3"),
        "Survivors:",
        """  bank.py:3: always false: `amount > account['balance'] and 'limit' not in account` """
        "(tests that run it: 1, and it is always false in them)",
        "  bank.py:6: deleted: `account['withdrawals'] += 1` (tests that it affects: 1, of which it passes 1)",
        total(2, 2, 1),
    ] == clone.mutants("bank.py")
    assert BANK == (clone.folder / "bank.py").read_text()


@pytest.mark.slow
def test_committed_uncommitted_and_untracked_changes_are_tested_but_not_those_of_the_other_branch(clone):
    clone.write({"bank.py": BANK.replace("+= 1", "+= 2")})
    clone.commit()
    clone.git("checkout", "-b", "work", "HEAD~")
    clone.write({"bank.py": BANK + CLOSE, "page.html": "<p>\n", "README.md": "A bank\n"})
    clone.commit()
    clone.write({"bank.py": BANK.replace("-= amount", "-= abs(amount)") + CLOSE})
    clone.write({"new file.py": "FEE = 1\n\ndef fee():\n    return FEE\n"})

    assert [
        *untested("the file is not valid Python", "page.html: 1"),
        *untested("they are outside of functions", "new file.py: 1"),
        *untested("they have no condition, and no statement that can be deleted", "new file.py: 4"),
        *untested("none of the tests that were tried runs them", "bank.py: 8"),
        total(caught=1, not_tested=1),
    ] == clone.mutants("--since", "main")
    assert [total(caught=1)] == clone.mutants("--since", "HEAD", "bank.py", code=0)
    assert [total()] == clone.mutants("--since", "main", "bank.py:6", code=0)


@pytest.mark.slow
def test_an_isolated_child_process_is_mutated_too(clone):
    test = """\
import os, subprocess, sys

def test_in_a_child():
    code = f"import sys; sys.path.append({os.getcwd()!r}); import bank; bank.close(a := [1]); assert not a"
    subprocess.run([sys.executable, "-I", "-S", "-c", code], check=True)
"""
    clone.write({"bank.py": CLOSE, "tests/test_bank.py": test})

    assert [total(caught=1)] == clone.mutants("bank.py", code=0)


@pytest.mark.slow
def test_the_processes_that_a_test_leaves_behind_are_killed(clone, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    test = f"""\
import subprocess, bank

def test_it():
    subprocess.Popen(["sleep", "60"], stdout=open({str(pipe)!r}, "w"))
    bank.close(left := [1])
    assert not left
"""
    clone.write({"bank.py": CLOSE, "tests/test_bank.py": test})

    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        clone.mutants("bank.py", code=0)

        with selectors.DefaultSelector() as selector:
            selector.register(reader, selectors.EVENT_READ)
            assert b"" == reader.read(1) or (selector.select(20) and b"" == reader.read(1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing_runs", "is_unreliable"),
    [("range(1, 99)", True), ("range(2, 99)", True), ("[2]", False)],
    ids=["always", "from the first mutant on", "once"],
)
def test_a_test_that_fails_for_another_reason_catches_nothing(clone, tmp_path, failing_runs, is_unreliable):
    test = f"""\
import os, bank

def test_flaky():
    bank.close([1])
    with open({str(tmp_path / "runs")!r}, "a") as file:
        file.write("x")
        assert file.tell() not in {failing_runs}
"""
    clone.write({"bank.py": CLOSE, "tests/test_bank.py": test})

    lines = clone.mutants("bank.py")

    if is_unreliable:
        assert [
            *untested("the tests that run them also fail without a mutant", "bank.py: 2"),
            "Tests that were not used, because they fail without a mutant:",
            "  tests/test_bank.py::test_flaky",
            total(not_tested=1),
        ] == lines
    else:
        assert total(survived=1) == lines[-1]


@pytest.mark.slow
def test_tests_that_fail_or_cannot_be_imported_do_not_hide_a_later_catch(clone):
    broken = "def test_the_balance_falls_first():\n    assert False\n"
    clone.write({"tests/test_bank.py": broken + TEST, "tests/test_absent.py": "import absent\n"})

    assert [
        "Tests that were not used, because they fail without a mutant:",
        "  tests/test_absent.py",
        "  tests/test_bank.py::test_the_balance_falls_first",
        total(caught=1),
    ] == clone.mutants("bank.py:5", code=0)


@pytest.mark.slow
def test_a_test_that_fails_only_after_another_one_is_still_used(clone):
    test = """\
import bank, pytest

ran = []

@pytest.mark.parametrize("is_checked", [False, True])
def test_it(is_checked):
    bank.close(left := [1])
    ran.append(is_checked)
    assert [is_checked] == ran and not (is_checked and left)
"""
    clone.write({"bank.py": CLOSE, "tests/test_bank.py": test})

    assert [total(caught=1)] == clone.mutants("bank.py", code=0)


@pytest.mark.slow
@pytest.mark.parametrize("otherwise", ["os._exit(0)", pytest.param("time.sleep(99)", marks=pytest.mark.long)])
def test_a_mutant_that_ends_the_process_or_hangs_is_caught(clone, otherwise):
    test = f"import os, time, bank\ndef test_it():\n    bank.close(left := [1])\n    if left: {otherwise}\n"
    clone.write({"bank.py": CLOSE, "tests/test_bank.py": test})

    assert [total(caught=1)] == clone.mutants("bank.py", code=0)


@pytest.mark.slow
def test_code_that_runs_only_during_an_import_is_no_survivor(clone):
    clone.write({"bank.py": f"{CLOSE}close([])\n{BANK}"})

    assert untested("they run only during an import", "bank.py: 2") == clone.mutants("bank.py:2")[:-1]


@pytest.mark.slow
def test_a_run_that_is_out_of_time_reports_no_survivor_and_names_the_lines_outside_of_its_sample(clone):
    lines = clone.mutants("bank.py:5", "bank.py:6", "--count", "1", "--minutes", "1e-9")

    assert [*untested("their mutants are not in the sample"), *untested("the time ran out")] == lines[:4:2]
    assert (["  bank.py: 5", "  bank.py: 6"], total(not_tested=1)) == (sorted(lines[1::2]), lines[-1])


@pytest.mark.slow
def test_two_jobs_find_what_one_finds(clone):
    assert clone.mutants("bank.py") == clone.mutants("bank.py", "--jobs", "2")


@pytest.mark.slow
def test_an_earlier_catcher_is_remembered_but_must_catch_the_mutant_again(clone):
    others = {
        f"tests/test_{number}.py": "from bank import withdraw\ndef test_it(): pass\n" for number in range(20)
    }
    test = "def test_it():\n    __import__('ba' + 'nk').__dict__['clo' + 'se'](left := [1])\n    assert not left\n"
    clone.write({"bank.py": BANK + CLOSE, "tests/test_far.py": test, **others})
    assert total(not_tested=1) == clone.mutants("bank.py:8")[-1]

    clone.mutants("bank.py:8", "--tests", "tests/test_far.py", code=0)
    clone.mutants("bank.py:8", code=0)
    assert [
        "bank.py:8: deleted: `account.clear()` is caught by tests/test_far.py::test_it"
    ] == clone.catches()

    clone.write({"tests/test_far.py": test.replace("assert not left", "")})
    assert total(survived=1) == clone.mutants("bank.py:8")[-1]
    (clone.folder / "tests/test_far.py").unlink()
    assert total(not_tested=1) == clone.mutants("bank.py:8")[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "words"),
    [
        ([], "specify a revision or a path"),
        (["--since", "absent"], "absent"),
        (["absent.py"], "absent.py is not a file or folder"),
        (["bank.py", "--count", "0"], "must be above 0"),
        (["bank.py", "--tests", "absent"], "no test files in absent"),
        (["bank.py", "--", "-k", "absent"], "The tests could not be run"),
    ],
)
def test_a_run_that_cannot_start_is_no_success(clone, options, words):
    assert words in clone.mutants(*options, code=2)


def test_each_part_of_a_condition_is_weakened_and_changes_that_any_test_notices_are_omitted():
    source = """\
LIMIT = 1 if A else 2

class Ledger:
    def __init__(self, entries):
        self.entries = entries or []

    def total(self, kinds):
        "A docstring."
        assert kinds or self
        total, rate = 0, 2
        for each in self.entries:
            if each.is_void or each.is_late:
                continue
            if each.a and each.b:
                total = total + rate
            else:
                break
        while True:
            match total:
                case 0 if kinds:
                    return [kind for kind in kinds if kind]
"""

    assert [
        "ledger.py:5: always false: `entries`",
        "ledger.py:12: always false: `each.is_void`",
        "ledger.py:12: always true: `each.is_void or each.is_late`",
        "ledger.py:12: always false: `each.is_late`",
        "ledger.py:13: changed to `break`: `continue`",
        "ledger.py:14: always true: `each.a`",
        "ledger.py:14: always false: `each.a and each.b`",
        "ledger.py:14: always true: `each.b`",
        "ledger.py:15: deleted: `total = total + rate`",
        "ledger.py:17: deleted: `break`",
        "ledger.py:20: always false: `kinds`",
        "ledger.py:20: always true: `kinds`",
        "ledger.py:21: always true: `kind`",
    ] == [str(each) for each in mutants_of(Path("ledger.py"), ast.parse(source))]


@pytest.mark.slow
@pytest.mark.parametrize(("items", "code"), [("[1, 0]", 1), ("[0, 1]", 0)])
def test_a_continue_needs_a_test_with_a_later_item(clone, items, code):
    source = '"""A bank."""\nfrom __future__ import annotations\ndef paid(items):\n    for each in items:\n'
    source += "        if not each:\n            continue\n        yield each\n"
    test = (
        f"import bank\ndef test_it():\n    assert ([1], 'A bank.') == ([*bank.paid({items})], bank.__doc__)\n"
    )
    clone.write({"bank.py": source, "tests/test_bank.py": test})

    assert total(caught=2 - code, survived=code) == clone.mutants("bank.py:6", code=code)[-1]


@pytest.mark.parametrize("sign", ["name", "folder", "import", "commit", "same lines", "change", "words"])
def test_each_sign_ranks_a_test_above_many_others(sign):
    path, test = Path("shop/money/bank.py"), "def test_it():\n    pass\n"
    file = {"name": "tests/other/test_bank.py", "folder": "tests/money/test_z.py"}.get(
        sign, "tests/other/test_z.py"
    )
    text = {
        "import": f"from shop.money import bank\n\n\n{test}",
        "words": test.replace("pass", "withdrawing"),
    }
    tests = {Path(f"tests/other/test_{number}.py"): test for number in range(2 * FILES_MAX)}
    tests[Path(file)] = text.get(sign, test)
    sources = {name: each.encode() for name, each in {path: BANK, **tests}.items()}
    changed = {Path(file): {2}} if sign == "change" else {}
    commits = {"a": ["README.md", "tests/other/test_0.py"]}
    if sign in ("commit", "same lines"):
        commits["b"] = [str(path), file]
    if sign == "same lines":
        commits["a"] = [str(path), "tests/other/test_0.py"]
    ranking = Ranking(sources, list(tests), changed, commits, lambda _: ["b"] * 6 * (sign == "same lines"))

    scores = ranking.scores(mutants_of(path, ast.parse(BANK))[0])

    assert [f"{file}::test_it"] == [each for each, score in scores.items() if score == 1 and each[-1] != ":"]
    assert FILES_MAX == len(set(map(file_of, scores)))


@pytest.mark.parametrize(
    ("count", "is_considered"), [(CHANGED_TESTS_MAX, True), (CHANGED_TESTS_MAX + 1, False)]
)
def test_every_test_of_a_small_change_is_considered(count, is_considered):
    path, tests = Path("bank.py"), [Path(f"tests/test_{number}.py") for number in range(count)]
    sources = dict.fromkeys(tests, b"def test_it():\n    pass\n") | {path: BANK.encode()}
    ranking = Ranking(sources, tests, {each: {2} for each in tests}, {}, lambda _: [])

    scores = ranking.scores(mutants_of(path, ast.parse(BANK))[0])

    assert is_considered == (count == len(set(map(file_of, scores))))


def test_the_history_follows_a_file_through_two_renames(clone, monkeypatch):
    for old, new in ("bank.py", "money.py"), ("money.py", "cash.py"):
        clone.git("mv", old, new)
        clone.commit()
    clone.write({"untracked.py": BANK})
    monkeypatch.chdir(clone.folder)

    *_, (first, files) = changes.commits().items()

    assert [".gitignore", "cash.py", "pytest.ini", "tests/test_bank.py"] == files
    assert [first] * 6 == changes.authoring_commits(Path("cash.py"))[:6]
    assert [] == changes.authoring_commits(Path("untracked.py"))


def test_a_workspace_serves_one_run_at_a_time_and_loses_the_files_that_the_clone_has_lost(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    sources = {Path("a.py"): b"a = 1", Path("b.py"): b"b = 1"}
    with workspace(sources, []) as first, workspace(sources, []) as second:
        assert first != second

    with workspace({Path("a.py"): b"a = 2"}, []) as again:
        assert (first, b"a = 2", False) == (again, (again / "a.py").read_bytes(), (again / "b.py").exists())
