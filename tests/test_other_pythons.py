"""Pythons that others have built or installed. `make readme-old-libc` runs a real one."""

import fcntl
import os
import sys

import pytest

from kbroker.extras import installing
from tests.support.broker_process import BrokerProcess

WITH_AN_OLD_C_LIBRARY = """
import fcntl, mmap, os, time
for module, prefixes in {
    fcntl: ("F_OFD_", "F_SEAL_"),
    mmap: ("MADV_FREE", "MADV_HUGEPAGE"),
    os: ("RWF_", "MFD_", "memfd_create", "copy_file_range", "pidfd_", "getrandom"),
    time: ("CLOCK_BOOTTIME",),
}.items():
    for name in dir(module):
        if name.startswith(prefixes):
            delattr(module, name)
"""
WITHOUT_OPTIONAL_MODULES = """
import sys
sys.modules.update(dict.fromkeys(["_ctypes", "_bz2", "_lzma", "_sqlite3", "_uuid", "_curses", "readline"]))
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="these builds are for Linux")
@pytest.mark.parametrize("build", [WITH_AN_OLD_C_LIBRARY, WITHOUT_OPTIONAL_MODULES], ids=["old", "bare"])
def test_a_broker_serves_and_holds_javas_kind_of_lock(tmp_path, monkeypatch, request, build):
    (tmp_path / "sitecustomize.py").write_text(f"{build}open(__file__ + '.ran', 'w').close()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    broker = BrokerProcess(tmp_path)
    request.addfinalizer(broker.close)
    broker.start()
    with broker.admin() as admin:
        admin.produce("t", "hello")
    broker.kill()
    broker.start()

    with broker.admin() as admin:
        assert [b"hello"] == [each.value for each in admin.records("t")]
    with (broker.data / ".lock").open("r+") as lock, pytest.raises(BlockingIOError):
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    assert (0, True) == (broker.stop(), (tmp_path / "sitecustomize.py.ran").exists())


@pytest.fixture(params=["", "HATCH_BUILD_HOOK_ENABLE_CUSTOM=true "], ids=["not compiled", "compiled"])
def build_prefix(request, monkeypatch):
    """Simulate each build, and return the prefix that an install command needs to keep that build."""
    monkeypatch.setattr("kbroker.extras.is_compiled", lambda: bool(request.param))
    return request.param


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("uv = 0.9.0", "uv pip install --python '/a b/python'"),
        ("version = 3.11.2", "'/a b/python' -m pip install"),
    ],
)
def test_the_advice_to_install_an_extra_fits_the_environment(
    tmp_path, monkeypatch, build_prefix, line, command
):
    (tmp_path / "pyvenv.cfg").write_text(f"home = /usr/bin\n{line}\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "/a b/python")

    origin = str(tmp_path / "kbroker.dist-info/direct_url.json")
    advice = f"in kbroker's clone, run `{build_prefix}{command}"

    assert f"{advice} '.[bucket]'`" == installing("bucket", origin)
    (tmp_path / "pyproject.toml").touch()  # the package is in a clone
    assert f"{advice} -e '.[bucket]'`" == installing("bucket", origin)


def test_the_advice_for_a_tool_of_uv_keeps_its_extras_and_its_git_url(tmp_path, monkeypatch, build_prefix):
    receipt = (
        '[tool]\nrequirements = [{ name = "kbroker", extras = ["tracing"], git = "file:///src?rev=v1" }]'
    )
    (tmp_path / "uv-receipt.toml").write_text(receipt)
    origin = tmp_path / "direct_url.json"
    origin.write_text('{"url": "file:///src", "vcs_info": {"vcs": "git", "requested_revision": "v1"}}')
    monkeypatch.setattr(sys, "prefix", str(tmp_path))

    advice = installing("bucket", str(origin))

    assert f"run `{build_prefix}uv tool install 'kbroker[bucket,tracing] @ git+file:///src@v1'`" == advice


def test_the_advice_removes_no_package_that_was_installed_with_a_tool_of_uv(
    tmp_path, monkeypatch, build_prefix
):
    (tmp_path / "uv-receipt.toml").write_text(
        '[tool]\nrequirements = [{name = "kbroker"}, {name = "obstore"}]'
    )
    (tmp_path / "pyvenv.cfg").write_text("home = /usr/bin\nuv = 0.9.0\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))

    assert f"run `{build_prefix}uv pip install" in installing("registry")
