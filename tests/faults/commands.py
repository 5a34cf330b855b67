"""Runs a kbroker command inside the test's process, for tests whose subject is the cluster and not the command.

A new process takes about 0.2 s of CPU for its imports, which adds up when a test polls with a command.
"""

from click.testing import CliRunner

from kbroker.cli import main


def run_command(*words):
    """Return the standard output of a command, which must succeed."""
    done = CliRunner().invoke(main, list(map(str, words)), prog_name="kbroker", catch_exceptions=False)
    assert 0 == done.exit_code, done.output
    return done.stdout
