"""The histogram of durations, against a search for each duration."""

from bisect import bisect_left
from random import Random

from kbroker.observe.meters import BOUNDS, Durations


def test_each_duration_counts_in_the_first_bucket_whose_bound_it_does_not_exceed():
    random, durations, expected = Random(1), Durations(), [0] * (len(BOUNDS) + 1)
    for _ in range(500):
        seconds = random.choice(BOUNDS) * random.choice((0, 0.9, 1, 1.1))
        for _ in range(random.randint(1, 3)):
            durations.add(seconds)
            expected[bisect_left(BOUNDS, seconds)] += 1
            assert expected == durations.counts
