"""The folder of the data, as people name it."""

import subprocess
import sys

import pytest

from kbroker.config import Settings
from kbroker.errors import StartError


@pytest.fixture
def from_file(tmp_path, monkeypatch):
    """`from_file(folder)`: where the data goes with this in log.dirs; names are relative to `tmp_path`."""
    monkeypatch.chdir(tmp_path)

    def log_dir(name):
        file = tmp_path / "server.properties"
        file.write_text(f"log.dirs={name}\n")
        return Settings.load(file).log_dir

    return log_dir


@pytest.mark.parametrize(
    "name, cure",
    [
        ('"data"', "Use log.dirs=data"),
        ("'data'", "Use log.dirs=data"),
        ("data # of this broker", "use log.dirs=data"),
        ("$HOME/data", "Specify the actual path"),
        ("${HOME}/data", "Specify the actual path"),
    ],
)
def test_a_log_directory_that_looks_like_a_mistake_is_refused_unless_it_exists(
    from_file, tmp_path, name, cure
):
    with pytest.raises(StartError, match=r"server\.properties line 1: log\.dirs=") as refused:
        from_file(name)
    assert str(refused.value).endswith(cure)

    (tmp_path / name).mkdir(parents=True)

    assert f"{tmp_path}/{name}" == from_file(name)


@pytest.mark.parametrize(
    "name, cure",
    [
        ("file:///srv/kafka", "Use log.dirs=/srv/kafka"),
        ("s3://bucket/kafka", "Specify a local directory"),
    ],
)
def test_an_address_is_no_folder(from_file, name, cure):
    with pytest.raises(StartError, match="is a URL, not a path") as refused:
        from_file(name)
    assert str(refused.value).endswith(cure)


@pytest.mark.parametrize("name", ["data", "my data", "a#1", "größe", "it's"])
def test_any_other_name_is_a_folder(from_file, tmp_path, name):
    assert f"{tmp_path}/{name}" == from_file(name)


def test_a_hash_is_no_comment_on_the_command_line(tmp_path):
    assert f"{tmp_path}/run # 1" == Settings.load(None, [f"log.dirs={tmp_path}/run # 1"]).log_dir


@pytest.mark.skipif(sys.platform != "linux", reason="macOS writes file names in UTF-8 whatever the locale")
def test_letters_that_the_process_cannot_write_are_refused():
    """Python takes ASCII for file names where the locale says so and nobody overrules it."""
    program = """if True:
        from kbroker.config import Settings
        from kbroker.errors import StartError
        try:
            Settings.load({"log.dirs": "/caf\\xe9"})
        except StartError as error:
            print(error)
    """
    plain = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}

    ran = subprocess.run(
        [sys.executable, "-c", program], env=plain, capture_output=True, text=True, timeout=60, check=True
    )

    assert r"log.dirs='/caf\xe9' contains characters that the file system encoding (ascii)" in ran.stdout
    assert "LC_ALL=C.UTF-8" in ran.stdout
