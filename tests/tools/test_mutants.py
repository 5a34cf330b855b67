"""`make mutants` lists the changes that no test notices, and only those."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TOOL = Path(__file__).parents[2] / "tools/mutants.py"
SOURCE = '''\
def withdraw(account, amount):
    """Take money out."""
    if amount > account["balance"]:
        raise ValueError(amount)
    account["balance"] -= amount
    account["withdrawals"] += 1
'''
TEST = """\
import gc
from bank import withdraw

gc.freeze()

def test_the_balance_falls():
    account = {"balance": 5, "withdrawals": 0}
    withdraw(account, 2)
    assert %d == account["balance"]
"""


def mutants(folder, monkeypatch, balance, *options, source=SOURCE):
    (folder / "bank.py").write_text(source)
    (folder / "test_bank.py").write_text(TEST % balance)
    monkeypatch.setenv("PYTHONPATH", str(folder))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    command = [sys.executable, "-P", TOOL, "bank.py", *options, "--", "test_bank.py"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=100, check=False)


def test_statements_that_no_test_reaches_or_checks_are_listed(tmp_path, monkeypatch):
    result = mutants(tmp_path, monkeypatch, 3)

    assert [
        "bank.py:4: deleted `raise ValueError(amount)` passes 0 of the 0 tests that reach it",
        "bank.py:6: deleted `account['withdrawals'] += 1` passes 1 of the 1 tests that reach it",
        "2 of 4 mutants survived",
    ] == result.stdout.strip().splitlines()
    assert 1 == result.returncode


def test_the_parts_of_conditions_that_no_test_needs_are_listed(tmp_path, monkeypatch):
    source = """\
def withdraw(account, amount):
    if amount > account["balance"] and "limit" not in account:
        raise ValueError(amount)
    account["balance"] -= sum(each for each in [amount, 1] if each == amount if amount > 0)
"""

    result = mutants(tmp_path, monkeypatch, 3, "--kinds", "weakened", source=source)

    assert [
        "bank.py:2: weakened `'limit' not in account` to True passes 1 of the 1 tests that reach it",
        "bank.py:4: weakened `amount > 0` to True passes 1 of the 1 tests that reach it",
        "2 of 5 mutants survived",
    ] == result.stdout.strip().splitlines()


def test_a_test_that_fails_anyway_ends_the_run(tmp_path, monkeypatch):
    result = mutants(tmp_path, monkeypatch, 4)

    assert 2 == result.returncode
    assert "test_the_balance_falls fails without a mutation" in result.stdout
