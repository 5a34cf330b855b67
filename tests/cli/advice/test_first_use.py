"""The advice and warnings that new users see after common mistakes."""

import os
import pty

import pytest

from kbroker.testing import Broker
from tests.support.java_stores import STORES, store_options
from tests.support.waiting import LIMIT_S


def test_an_untrusted_certificate_names_the_profile_for_that_address(cli, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with Broker(config=store_options() | {"listeners": "SSL://127.0.0.1:0"}) as secured:
        options = ("-b", secured.bootstrap_servers, "--tls")
        assert "--profile" not in cli("topic", "list", *options, code=1).err

        cli("profile", "create", "shop", *options, "--ca", f"{STORES}/ca.pem")

        assert "with `--profile shop`" in cli("topic", "list", *options, code=1).err
        cli("topic", "list", "--profile", "shop")


def test_doctor_proposes_no_acl_for_its_own_group_and_topic(cli):
    config = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:admin",
    }
    with Broker(config=config) as denying:
        report = cli("doctor", "-b", denying.bootstrap_servers, code=1).out

    assert ". Only this check needs DESCRIBE" in report
    assert "OPERATION" not in report


@pytest.mark.slow
def test_produce_reports_on_a_terminal_that_it_created_the_topic(process):
    def stderr_of_produce():
        ours, theirs = pty.openpty()
        with open(ours, "rb") as screen, open(theirs, "wb"):
            command = process("produce", "ordres", stderr=theirs)
            command.communicate(b"hello\n", LIMIT_S)
            assert 0 == command.returncode
            os.write(theirs, b"\nend\n")
            return b"".join(iter(screen.readline, b"end\r\n"))

    assert b"Topic 'ordres' did not exist" in stderr_of_produce()
    assert b"did not exist" not in stderr_of_produce()
