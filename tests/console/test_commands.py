"""The commands that pages show, as a shell reads them."""

import json
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from kbroker.client.commands import ClusterCommands
from kbroker.client.connection import Address
from kbroker.client.settings import ClientSettings
from kbroker.console.commands import Commands
from kbroker.protocol.record import Record
from tests.support.console import LIMIT_S

COMMANDS = Commands(ClientSettings(bootstrap=(Address("localhost", 9092),)), None, None)


@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
@pytest.mark.parametrize("name", ["a\x1b[201~\x03echo 1\n", "it's \\n\r1 $(x) ü", "a\u202eb\x85"])
def test_a_name_with_control_characters_is_printable_in_a_command_and_whole_in_the_shell(name):
    command = COMMANDS.of("group delete", name)

    script = f'kbroker() {{ printf %s "$3"; }}; {command}'
    done = subprocess.run(["bash", "-c", script], capture_output=True, check=True, timeout=LIMIT_S)

    assert command.isprintable()
    assert name.encode() == done.stdout


def test_a_record_with_control_characters_is_printable_in_its_command():
    value = "a\x1b\x7f\x9b\u202eb"

    command = COMMANDS.producing("orders", 0, Record(0, 0, None, value.encode(), ()))

    assert command.isprintable()
    assert value == json.loads(shlex.split(command)[2])["value"]


@pytest.mark.parametrize(("is_shared", "ca"), [(False, "/etc/kafka/root.pem"), (True, "root.pem")])
def test_a_command_names_the_ca_by_its_path_or_for_other_machines_by_its_name(is_shared, ca):
    files = {"--ca": Path("/etc/kafka/root.pem")}
    settings = ClientSettings((Address("kafka", 9093),), tls=True, tls_files=files)

    command = Commands(settings, "ann", "PLAIN", is_shared=is_shared).of("topic list")

    assert (
        f"kbroker topic list -b kafka:9093 --tls --ca {ca} --sasl-user ann --sasl-mechanism PLAIN" == command
    )


@pytest.mark.parametrize(
    ("typed", "user", "is_shared", "options"),
    [
        (("--command-config", "f"), None, False, "--command-config f"),
        (("-b", "kafka:9093", "--command-config", "f"), None, False, "--command-config f"),
        (("--command-config", "f"), None, True, "--tls"),
        (("--command-config", "f"), "ann", False, "--tls --sasl-user ann --sasl-mechanism PLAIN"),
    ],
)
def test_a_command_names_the_properties_file_only_for_the_consoles_own_login(typed, user, is_shared, options):
    settings = ClientSettings((Address("kafka", 9093),), tls=True, commands=ClusterCommands(typed))

    command = Commands(settings, user, user and "PLAIN", is_shared=is_shared).of("topic list")

    assert f"kbroker topic list -b kafka:9093 {options}" == command
