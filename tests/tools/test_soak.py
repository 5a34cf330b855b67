"""`make soak` tries new seeds until its time is up, and prints how to repeat each failure."""

import itertools
import random
import re

from tools.soak import soak, turns


def test_the_search_continues_after_a_failure_and_lists_its_command_at_the_end(capsys):
    failing = "sh -c 'echo lost $((1 + 1)) records; exit 1'"

    assert not soak([failing, "true"], 60, lambda: 0)

    output = capsys.readouterr().out
    assert "lost 2 records" in output
    assert "1 passed, 1 failed" in output
    assert output.endswith(f"on the same code:\n  {failing}\n")


def test_no_turn_starts_after_the_time_is_up(capsys):
    assert soak(["true", "true", "false"], 60, iter([0, 59, 61]).__next__)

    assert "2 passed, 0 failed" in capsys.readouterr().out


def test_each_turn_has_a_new_seed_and_every_kind_gets_its_turn():
    commands = "\n".join(itertools.islice(turns(random.Random(1), cores=2), 18))

    assert 18 == len(set(re.findall(r"(?:--first |SEED=)(\d+)", commands)))
    for kind in ("backup", "tiering", "mistakes", "trash", "histories", "overload", "retention", "fuzz "):
        assert 2 == commands.count(kind), kind
