"""Pythons that others have built or installed. `make readme-old-libc` runs a real one."""

import fcntl
import json
import os
import shlex
import sys
import tomllib
from importlib import metadata

import pytest

from kbroker.extras import installing
from tests.support.broker_process import BrokerProcess
from tests.support.peers import ROOT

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

    no_cache, package = (
        "--no-cache " if build_prefix else "",
        "'kbroker[bucket,tracing] @ git+file:///src@v1'",
    )
    assert f"run `{build_prefix}uv tool install {no_cache}{package}`" == advice


def test_the_advice_removes_no_package_that_was_installed_with_a_tool_of_uv(
    tmp_path, monkeypatch, build_prefix
):
    (tmp_path / "uv-receipt.toml").write_text(
        '[tool]\nrequirements = [{name = "kbroker"}, {name = "obstore"}]'
    )
    (tmp_path / "pyvenv.cfg").write_text("home = /usr/bin\nuv = 0.9.0\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))

    advice = installing("registry", str(tmp_path / "kbroker.dist-info/direct_url.json"))

    assert f"run `{build_prefix}uv pip install" in advice


@pytest.fixture
def advice_for(tmp_path, monkeypatch):
    """`advice_for(origin, extra)`: the advice in an environment of pip. `origin` is the content of direct_url.json."""
    records = tmp_path / "kbroker.dist-info"
    records.mkdir()
    (records / "METADATA").write_text(metadata.distribution("kbroker").read_text("METADATA"))
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "python")

    def advice(origin, extra="bucket"):
        if origin is not None:
            (records / "direct_url.json").write_text(json.dumps(origin))
        return installing(extra, str(records / "direct_url.json"))

    return advice


def test_the_advice_for_a_wheel_installs_that_wheel_and_compiles_nothing(advice_for, tmp_path, build_prefix):
    wheel = tmp_path / "my downloads/kbroker-1.0-py3-none-any.whl"
    wheel.parent.mkdir()
    wheel.touch()

    for url in (wheel.as_uri(), f"https://example.com/{wheel.name}"):
        advice = advice_for({"url": url, "archive_info": {}})

        assert f"run `python -m pip install 'kbroker[bucket] @ {url}'`" == advice


@pytest.mark.parametrize(
    ("origin", "url"),
    [
        ({"url": "https://example.com/k.tar.gz", "archive_info": {}}, "https://example.com/k.tar.gz"),
        ({"url": "https://example.com/k", "vcs_info": {"vcs": "git"}}, "git+https://example.com/k"),
    ],
)
def test_the_advice_for_sources_at_a_url_keeps_the_build(advice_for, build_prefix, origin, url):
    no_cache = "--no-cache-dir " if build_prefix else ""

    assert f"run `{build_prefix}python -m pip install {no_cache}'kbroker[bucket] @ {url}'`" == advice_for(
        origin
    )


def test_the_advice_for_a_copy_of_a_clone_installs_the_clone(advice_for, build_prefix):
    advice = advice_for({"url": "file:///src", "dir_info": {}})

    assert f"in kbroker's clone, run `{build_prefix}python -m pip install '.[bucket]'`" == advice


@pytest.mark.parametrize("extra", ["bucket", "registry", "tracing"])
@pytest.mark.parametrize(
    "origin", [None, {"url": "file:///gone/kbroker.whl", "archive_info": {}}], ids=["index", "deleted wheel"]
)
def test_the_advice_without_a_source_installs_only_the_libraries(advice_for, build_prefix, origin, extra):
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    assert f"run `python -m pip install {shlex.join(sorted(extras[extra]))}`" == advice_for(origin, extra)


def test_the_advice_does_not_let_uv_look_for_a_tool_in_an_index(advice_for, tmp_path):
    (tmp_path / "uv-receipt.toml").write_text('[tool]\nrequirements = [{name = "kbroker"}]')
    (tmp_path / "pyvenv.cfg").write_text("home = /usr/bin\nuv = 0.9.0\n")

    assert advice_for(None).startswith("run `uv pip install --python python 'obstore>=")


def test_the_advice_in_the_image_is_the_full_image(advice_for, tmp_path, monkeypatch):
    (tmp_path / "bom.json").touch()
    monkeypatch.setattr("kbroker.extras._IMAGE_FILE", str(tmp_path / "bom.json"))

    advice = advice_for({"url": "file:///wheel/kbroker.whl", "archive_info": {}})

    assert "use the `full` image (docs/container.md)" == advice
