"""The seed and the length of the random tests of schemas. `make fuzz` sets both."""

import os

SEED = int(os.environ.get("KBROKER_FUZZ_SEED", "1"))


def rounds(usual):
    """Return the rounds of a test. With its default of 200,000 rounds, `make fuzz` makes each test 40 times longer."""
    return max(usual, usual * int(os.environ.get("KBROKER_FUZZ_ROUNDS", "0")) // 5000)
