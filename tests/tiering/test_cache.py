"""The budget of loads from the bucket (rules T15 and T16)."""

from types import SimpleNamespace

import pytest

from kbroker.bucket.store import BucketUnavailable
from kbroker.cooperative import Awaited, Scheduler
from kbroker.replication.tier import ReadCounters
from kbroker.tiering.cache import LoadCache, Source
from tests.support.load_caches import cached_bytes
from tests.support.storage import ManualClock, ManualThreads

MIB = 1 << 20


class Scene:
    """A cache of 4 MiB. A key is its own value, and takes 1 MiB for each letter."""

    def __init__(self, expansion=1):
        self.clock, self.threads, self.counters = ManualClock(), ManualThreads(), ReadCounters()
        self.loaded, self.is_down = "", False
        self.cache = LoadCache(
            Source(self._load, lambda key: len(key) * MIB, lambda value: len(value) * MIB, expansion),
            4 * MIB,
            counters=self.counters,
            clock=self.clock,
            threads=self.threads,
            queue=Scheduler(self.clock, lambda _, error: pytest.fail(repr(error))).background,
        )

    def _load(self, key):
        if self.is_down:
            raise BucketUnavailable("down")
        self.loaded += key
        return key

    def ask(self, keys, seconds=0.1, **options):
        """Ask for the keys again and again, while time passes and the threads work."""
        for _ in range(round(seconds * 10)):
            for key in keys:
                self.cache.get(key, Awaited().resume, **options)
            self.clock.advance(101)
            while self.threads.step():
                pass


@pytest.fixture
def scene():
    return Scene()


def test_loads_beyond_the_budget_wait_in_order_until_a_value_is_read_or_two_seconds_old(scene):
    scene.ask("abcdef")
    assert "abcd" == scene.loaded

    scene.cache.release("c")
    scene.ask("", 1.8)
    assert "abcde" == scene.loaded

    scene.ask("", 0.4)
    assert ("abcdef", 4 * MIB) == (scene.loaded, cached_bytes(scene.cache))


def test_a_reader_that_never_finishes_keeps_another_waiting_for_six_seconds_at_most(scene):
    scene.ask("abcde", 5)
    assert "abcd" == scene.loaded

    scene.ask("abcde", 1.2)
    assert scene.loaded.startswith("abcde")


def test_a_value_larger_than_the_budget_is_loaded_alone_and_no_optional_load_overtakes_it(scene):
    scene.ask(["a", "large"])
    scene.ask("b", optional=True)
    scene.cache.release("a")
    scene.ask("")

    assert ("alarge", 5 * MIB) == (scene.loaded, cached_bytes(scene.cache))


def test_optional_loads_take_half_of_the_budget_at_most(scene):
    scene.ask("abcd", optional=True)
    scene.ask("xy")

    assert "abxy" == scene.loaded


def test_optional_loads_that_nobody_reads_cease_until_others_are_read(scene):
    for key in "abcdefghijklmnopqrst":
        scene.ask(key, optional=True)
        scene.ask("", 2.2)
    assert "abcdefghijkl" == scene.loaded

    for key in map(chr, range(200, 230)):
        scene.ask(key)
        scene.cache.release(key)
    assert scene.cache.has_spare_room(MIB)


def test_a_bucket_that_is_down_gets_ten_retries_a_second_and_all_loads_once_it_is_back(scene):
    keys, scene.is_down = list(map(chr, range(200, 300))), True
    scene.ask(keys, 3)
    assert 100 + 20 == scene.counters.errors

    scene.is_down = False
    scene.ask(keys)
    for _ in range(30):
        scene.ask("")
        for key in scene.loaded:
            scene.cache.release(key)
    assert keys == sorted(scene.loaded)


def test_an_idle_cache_keeps_no_memory_and_no_timer(scene):
    scene.ask("abc")
    scene.ask("", 61)

    assert (0, []) == (cached_bytes(scene.cache), scene.clock.timers)


def test_a_load_behind_hanging_ones_is_given_up_after_a_minute(scene):
    scene.cache.load("full", Awaited().resume)
    scene.cache.load("a", (waited := Awaited()).resume)

    scene.clock.advance(61_000)

    assert isinstance(waited.error, BucketUnavailable)
    assert 1 == scene.counters.loads


def meter_of(user):
    charges = []
    return SimpleNamespace(user=user, payer=user, charge=charges.append, charges=charges)


def test_the_load_of_another_user_waits_neither_for_the_queue_nor_for_the_holds_of_the_first(scene):
    scene.ask("abcdefgh", meter=meter_of("shop"))
    scene.ask("xyz", meter=meter_of("pay"))

    assert ("abcdxy", 4 * MIB) == (scene.loaded, cached_bytes(scene.cache))


def test_users_whose_loads_are_read_at_once_take_turns(scene):
    for user, keys in ("", ["full"]), ("shop", ["aaaa", "bbbb", "cccc"]), ("pay", ["xxxx", "yyyy"]):
        for key in keys:
            scene.cache.get(key, lambda value, _: scene.cache.release(value), meter=meter_of(user))
    scene.ask("")

    assert "fullaaaaxxxxbbbbyyyycccc" == scene.loaded


def test_a_key_at_the_end_of_one_users_queue_is_loaded_in_the_turn_of_another_who_wants_it(scene):
    scene.ask("abcdefgh", meter=meter_of("shop"))
    scene.ask("h", meter=meter_of("pay"))

    assert "abcdh" == scene.loaded


def test_only_the_first_reader_is_charged_for_a_load_and_only_it_has_prepaid_the_bytes(scene):
    shop, pay = meter_of("shop"), meter_of("pay")
    scene.ask("a", 1, meter=shop)
    scene.ask("a", 1, meter=pay)

    assert ([MIB], []) == (shop.charges, pay.charges)
    assert [0, MIB - 1, 1, 0] == [
        scene.cache.take_prepaid("a", each, MIB - 1) for each in (pay, shop, shop, shop)
    ]


def test_a_value_that_grows_in_memory_takes_that_room_while_it_loads():
    scene = Scene(expansion=3)
    for key in "ab":
        scene.cache.get(key, Awaited().resume)

    assert 1 == scene.counters.loads
