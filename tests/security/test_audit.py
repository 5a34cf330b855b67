"""The audit log: its limits and its file."""

import json
from types import SimpleNamespace

from kbroker.security.audit import REFUSALS_PER_SECOND_MAX, TEXT_MAX, AuditLog, writer_of
from tests.support.in_memory_broker import CALLER
from tests.support.storage import ManualClock

ANNE, BOB = (SimpleNamespace(**CALLER | {"principal": name}) for name in ("User:anne", "User:bob"))


def test_many_denials_of_one_client_are_counted_and_hide_no_other_line():
    lines, clock = [], ManualClock()
    audit = AuditLog(lambda line, _: lines.append(json.loads(line)), node_id=1, clock=clock)

    for _ in range(REFUSALS_PER_SECOND_MAX + 7):
        audit.record_refusal("denied", ANNE)
    audit.record_refusal("denied", BOB)
    audit.record("changed", ANNE)
    clock.advance(1500)
    audit.record_refusal("denied", ANNE)

    assert [
        ("denied", "User:bob", None),
        ("changed", "User:anne", None),
        ("more refusals", "User:anne", 7),
        ("denied", "User:anne", None),
    ] == [(each["audit"], each["principal"], each.get("count")) for each in lines[REFUSALS_PER_SECOND_MAX:]]


def test_a_name_stays_short_text_within_one_line():
    lines, name = [], '"}\n\x1b\u2028' * 1000

    AuditLog(lambda line, _: lines.append(line), node_id=1, clock=ManualClock()).record(
        "denied", ANNE, resource=name
    )

    assert lines[0][:-1].isprintable()
    assert name[:TEXT_MAX] + "..." == json.loads(lines[0])["resource"]


def test_the_file_is_rotated_by_renaming_and_stderr_takes_what_it_cannot(tmp_path, capsys):
    path = tmp_path / "audit.log"
    write = writer_of(str(path))

    write("first\n", True)
    old = path.rename(tmp_path / "audit.log.1")
    path.mkdir()
    write("second\n", True)
    path.rmdir()
    write("third\n", True)

    assert ("first\n", "third\n") == (old.read_text(), path.read_text())
    assert "second\n" in capsys.readouterr().err
