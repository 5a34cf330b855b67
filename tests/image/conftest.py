"""Tests of the images of `make image`. They publish ports 8081 and 9088 to 9094 on loopback, so they run one at a time."""

from contextlib import ExitStack

import pytest

from tests.image.docker import Docker
from tests.support.clients import missing
from tools.engine import NoEngine, running
from tools.image import FULL_IMAGE, IMAGE


@pytest.fixture(scope="module")
def engine():
    try:
        with running() as found:
            if not found.succeeds("docker", "image", "inspect", IMAGE, FULL_IMAGE):
                missing(f"the image {IMAGE} or {FULL_IMAGE}", "make image")
            yield found
    except NoEngine as error:
        missing("Docker", str(error))


@pytest.fixture
def docker(engine):
    with ExitStack() as cleanup:
        yield Docker(engine, cleanup)


@pytest.fixture
def mounted(tmp_path):
    """A folder that the container's user may read."""
    tmp_path.chmod(0o755)
    return tmp_path
