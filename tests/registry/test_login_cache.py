"""The registry's cached logins, combined with expiry, changed passwords, outages and the limit on attempts."""

from base64 import b64encode
from types import SimpleNamespace

import pytest

from kbroker.registry import access
from kbroker.registry.errors import Code, Refusal

OK, REJECTED, LIMITED = None, Code.NOT_AUTHENTICATED, Code.TOO_MANY_LOGINS


class Logins(access.Logins):
    """Logins whose brokers are a dict of passwords, or None during an outage."""

    def __init__(self):
        super().__init__(None)
        self._mechanisms = ["PLAIN"]
        self.passwords, self.now = {"anne": "right", "bob": "other"}, 0

    async def _log_in(self, logins, *, is_proven):
        if self.passwords is None:
            raise Refusal(Code.STORE_FAILED, "no broker")
        if self.passwords.get(logins[0].user) != logins[0].password:
            raise Refusal(REJECTED, "rejected")
        return SimpleNamespace(principal=f"User:{logins[0].user}")

    async def outcome(self, password, user="anne", source="here"):
        try:
            rights = await self.rights_of(
                f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}", source
            )
        except Refusal as refusal:
            return refusal.code
        assert f"User:{user}" == rights.principal
        return OK

    async def use_up_attempts(self):
        assert [REJECTED] * 5 + [LIMITED] == [await self.outcome(f"guess-{each}") for each in range(6)]


@pytest.fixture
def logins(monkeypatch):
    logins = Logins()
    monkeypatch.setattr(access, "time", SimpleNamespace(monotonic=lambda: logins.now))
    return logins


async def test_a_session_serves_neither_another_password_nor_another_user(logins):
    assert [OK, REJECTED, REJECTED] == [
        await logins.outcome(*login) for login in (["right"], ["wrong"], ["right", "bob"])
    ]


async def test_a_session_that_is_in_use_still_ends_after_a_minute(logins):
    await logins.outcome("right")
    del logins.passwords["anne"]

    assert [OK, OK, REJECTED] == [await logins.outcome("right") for logins.now in (30, 59, 61)]


async def test_a_short_session_ends_even_if_an_older_one_lasts_longer(logins, monkeypatch):
    await logins.outcome("other", "bob")
    monkeypatch.setattr(access, "SESSION_SECONDS", 5)
    await logins.outcome("right")
    del logins.passwords["anne"]

    assert [OK, REJECTED] == [await logins.outcome("right") for logins.now in (4, 6)]


async def test_an_outage_does_not_extend_a_session(logins):
    await logins.outcome("right")

    logins.passwords, logins.now = None, 61

    assert Code.STORE_FAILED is await logins.outcome("right")


async def test_the_limit_also_stops_a_right_guess_but_only_from_its_address(logins):
    await logins.use_up_attempts()

    assert [LIMITED, OK, LIMITED] == [
        await logins.outcome("right"),
        await logins.outcome("right", source="elsewhere"),
        await logins.outcome("one more"),
    ]


async def test_a_renewed_session_gives_a_guesser_at_the_same_address_no_new_attempts(logins):
    await logins.outcome("right")
    logins.now = 50
    await logins.use_up_attempts()

    logins.now = 61

    assert [OK, LIMITED] == [await logins.outcome(each) for each in ("right", "one more")]


async def test_a_password_that_was_changed_is_limited_like_any_other(logins):
    await logins.outcome("right")
    logins.passwords["anne"], logins.now = "new", 61
    assert REJECTED is await logins.outcome("right")

    logins.now = 130
    await logins.use_up_attempts()

    assert LIMITED is await logins.outcome("right")
