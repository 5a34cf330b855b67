"""The parts of `make oldest` that need no package index."""

import tomllib

import pytest

from tools import dist, oldest


def test_lower_bounds_are_those_of_dependencies_and_extras_without_pins():
    project = {
        "dependencies": ["Prometheus_Client>=0.7,<2", "pysyncobj==0.3.17"],
        "optional-dependencies": {"empty": [], "tracing": ["opentelemetry-sdk>=1.17"]},
    }

    assert {"prometheus-client": "0.7", "opentelemetry-sdk": "1.17"} == oldest.lower_bounds(project)


def test_a_dependency_without_a_lower_bound_is_refused():
    with pytest.raises(SystemExit, match="click has no lower bound"):
        oldest.lower_bounds({"dependencies": ["click"], "optional-dependencies": {}})


def test_each_lower_bound_has_tests_that_exist():
    project = tomllib.loads((dist.ROOT / "pyproject.toml").read_text())["project"]
    paths = " ".join(oldest.TESTS.values()).split()

    assert oldest.lower_bounds(project).keys() == oldest.TESTS.keys()
    assert [] == [path for path in paths if not (dist.ROOT / "tests" / path).exists()]
