"""The limits on failed logins."""

from kbroker.web import attempts
from kbroker.web.attempts import Attempts


def admitted(counted, user="anne", now=0, **more):
    return sum(counted.admit(user, now, **more) for _ in range(10))


def test_a_user_has_five_attempts_per_minute_and_source():
    counted = Attempts()

    assert [5, 5, 5] == [admitted(counted), admitted(counted, "bob"), admitted(counted, source="other")]
    assert [0, 5] == [admitted(counted, now=59), admitted(counted, now=61)]


def test_a_source_has_a_hundred_attempts_for_all_users():
    counted = Attempts()

    assert 100 == sum(counted.admit(f"user-{number}", 0) for number in range(120))


def test_a_repeated_password_counts_once_and_only_for_its_user():
    counted = Attempts()
    assert 10 == admitted(counted, digest=b"same")
    assert 4 == sum(counted.admit("anne", 0, digest=bytes([number])) for number in range(10))

    admitted(counted, "bob")

    assert [10, 0] == [admitted(counted, user, digest=b"same") for user in ("anne", "bob")]


def test_a_login_forgives_only_its_user_at_its_source():
    counted, clients = Attempts(), [("anne", "here"), ("bob", "here"), ("anne", "")]
    for user, source in clients:
        admitted(counted, user, source=source)

    counted.forgive("anne", source="here")

    assert [5, 0, 0] == [admitted(counted, user, source=source) for user, source in clients]


def test_the_source_that_was_silent_for_longest_is_forgotten(monkeypatch):
    monkeypatch.setattr(attempts, "SOURCES_MAX", 2)
    counted = Attempts()

    assert [5, 5, 0, 5, 0, 5] == [admitted(counted, source=source) for source in "abacab"]
