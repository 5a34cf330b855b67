"""The users that log in with a JAAS file or a Secret are those that its author meant."""

from __future__ import annotations

import pytest

from tests.support.logins import SaslListener, log_in


@pytest.fixture
def jaas(tmp_path):
    """Write a JAAS file with an entry for each text, and return the option that names it."""

    def write(*entries):
        modules = "".join(f"PlainLoginModule required {each};\n" for each in entries)
        (tmp_path / "jaas").write_text(f"KafkaServer {{\n{modules}}};")
        return {"kbroker.sasl.jaas.file": str(tmp_path / "jaas")}

    return write


def accepted(listener, *logins):
    """Return those of the NAME=PASSWORD texts that log in. A refusal is delayed, so it has no response yet."""
    responses = {each: log_in(listener.connect(), "PLAIN", *each.split("=")) for each in logins}
    return [each for each, response in responses.items() if response is not None and not response.error_code]


def test_the_password_is_the_placeholders_value_and_never_its_text(jaas):
    options = jaas('user_admin="${admin.password}"')

    listener = SaslListener(options, environment={"KAFKA_OPTS": "-Xmx1g -Dadmin.password=real"})

    assert ["admin=real"] == accepted(listener, "admin=real", "admin=${admin.password}")


@pytest.mark.parametrize("prefix", ["", "listener.name.sasl_plaintext."])
@pytest.mark.parametrize(("entry", "users"), [("user_app=x", ["app=x"]), ("", [])])
def test_the_file_overrides_a_line_without_the_mechanisms_prefix(jaas, caplog, prefix, entry, users):
    listener = SaslListener(
        jaas(entry) | {f"{prefix}sasl.jaas.config": "PlainLoginModule required user_former=x;"}
    )

    assert users == accepted(listener, "app=x", "former=x", "ann=secret")
    assert "overrides sasl.jaas.config" in caplog.text


def test_the_users_of_all_entries_count_and_the_first_password_of_each(jaas):
    listener = SaslListener(jaas("user_a=1", "user_a=2 user_b=3"))

    assert ["a=1", "b=3"] == accepted(listener, "a=1", "a=2", "b=3")


def test_the_file_is_followed_and_an_unusable_one_changes_nothing(jaas, caplog):
    listener = SaslListener(jaas("user_a=1 user_b=2"))

    for entry, users in (("user_a=1", ["a=1"]), ('user_b="2', ["a=1"]), ("", []), ("user_b=2", ["b=2"])):
        jaas(entry)
        listener.wait(5001)
        listener.wait(5001)

        assert users == accepted(listener, "a=1", "b=2", "ann=secret"), entry
    assert 1 == caplog.text.count("SASL options not taken")


def test_a_secret_with_username_and_password_is_one_user(tmp_path):
    (secret := tmp_path / "secret").mkdir()
    (secret / "username").write_text("admin\n")
    (secret / "password").write_text("hunter2\n")

    listener = SaslListener({"kbroker.sasl.users.file": str(secret)})

    assert ["admin=hunter2"] == accepted(listener, "admin=hunter2", "username=admin", "password=hunter2")


def test_a_comment_behind_a_password_is_logged_once_by_its_line(tmp_path, caplog):
    (tmp_path / "users").write_text("\napp=hunter2  # of the shop\n")

    SaslListener({"kbroker.sasl.users.file": str(tmp_path / "users")}).wait(5001)

    assert 1 == caplog.text.count("users line 2: what looks like a comment")
    assert "hunter2" not in caplog.text
