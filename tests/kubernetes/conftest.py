"""Chooses the cluster. A user's kubeconfig is read only where KBROKER_KUBERNETES_CONTEXT names one of its contexts."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.kubernetes import local, programs
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.release import in_new_namespace
from tests.support import clients
from tools import image

HERE = Path(__file__).parent


@pytest.hookimpl(tryfirst=True)  # before `-m` looks at the markers
def pytest_collection_modifyitems(items):
    for item in items:
        if HERE in item.path.parents and "cluster" in item.fixturenames:
            item.add_marker(pytest.mark.needs_kubernetes)
            item.add_marker(pytest.mark.xdist_group("cluster"))  # there is one cluster, so one worker uses it


@pytest.fixture(scope="session", autouse=True)
def helm():
    if not shutil.which("helm", path=programs.PATH):
        clients.missing("Helm", "python -m tests.kubernetes.programs")


@pytest.fixture(scope="session")
def cluster():
    if context := os.environ.get("KBROKER_KUBERNETES_CONTEXT"):
        name = os.environ.get("KBROKER_KUBERNETES_IMAGE", image.IMAGE)
        yield Cluster(context, name, os.environ.get("KBROKER_KUBERNETES_SERVICES", "NodePort").split(","))
        return
    if cure := local.unfit_machine():
        clients.missing("Kubernetes", cure)
    if not (programs.BUILT.exists() and image.ARCHIVE.exists()):
        clients.missing("Kubernetes with kbroker's image", "make kubernetes")
    with local.running() as started:
        yield started


@pytest.fixture
def local_cluster(cluster):
    if not isinstance(cluster, local.LocalCluster):
        pytest.skip("changes nodes or the whole cluster, so it runs on the local cluster only")
    return cluster


@pytest.fixture
def release(cluster, tmp_path):
    with in_new_namespace(cluster, tmp_path) as made:
        yield made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and report.when == "call" and "release" in item.funcargs:
        report.sections.append(("Kubernetes", item.funcargs["release"].describe()))
    return report
