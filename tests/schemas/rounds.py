"""The seed and the length of the random tests of schemas. `make fuzz` sets both."""

import os

from hypothesis import settings

SEED = int(os.environ.get("KBROKER_FUZZ_SEED", "1"))


def rounds(usual):
    """Return the rounds of a test. With its default of 200,000 rounds, `make fuzz` makes each test 40 times longer."""
    if settings().max_examples == settings.get_profile("short").max_examples:
        return usual // 3  # as the properties in `make test`
    return max(usual, usual * int(os.environ.get("KBROKER_FUZZ_ROUNDS", "0")) // 5000)
