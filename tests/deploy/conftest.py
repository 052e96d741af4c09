"""Fixtures and tool installation. Run the tests with `cargo xtask integration`."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page

from harness import console, tools
from harness.cluster import Cluster
from harness.network import GATEWAY, Network
from harness.object_stores import Minio
from harness.process import Daemons
from harness.protection import Protection


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--install-tools", action="store_true", help="install the tools of the selected tests")


def pytest_collection_finish(session: pytest.Session) -> None:
    if not session.config.getoption("--install-tools"):
        return
    tools.install_apt(["iproute2", *(package for item in session.items for package in _packages(item, "apt"))])
    for item in session.items:
        for package in _packages(item, "conda"):
            tools.install_conda(package)
        for package in _packages(item, "pip"):
            tools.install_pip(package)
        for package in _packages(item, "npm"):
            tools.install_npm(package)


def _packages(item: pytest.Item, installer: str) -> list[str]:
    return [package for mark in item.iter_markers("tools") for package in mark.kwargs.get(installer, [])]


@pytest.fixture(autouse=True)
def _environment(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Puts the test's tools on PATH, and removes variables that Quorate or an HTTP client would read as settings."""
    for installer in ("conda", "pip", "npm"):
        for package in _packages(request.node, installer):
            monkeypatch.setenv("PATH", str(tools.prefix(package) / "bin"), prepend=os.pathsep)
    for name in list(os.environ):
        if name.startswith(("QUORATE_", "ETCD", "AWS_", "AZURE_", "GOOGLE_")) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("QUORATE_CONTEXT", "none")


@pytest.fixture
def work() -> Iterator[Path]:
    """A scratch directory. Unlike `tmp_path`, services that drop root can enter it."""
    directory = Path(tempfile.mkdtemp(prefix="quorate-"))
    directory.chmod(0o755)
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def helm_home(work: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps Helm and kubectl away from the user's configuration."""
    monkeypatch.setenv("HOME", str(work))
    monkeypatch.setenv("KUBECONFIG", str(work / "kubeconfig"))


@pytest.fixture
def daemons(work: Path) -> Iterator[Daemons]:
    started = Daemons(work)
    yield started
    started.close()


@pytest.fixture
def network(work: Path) -> Iterator[Network]:
    created = Network(work)
    yield created
    created.close()


@pytest.fixture
def protection(work: Path, network: Network, daemons: Daemons) -> Iterator[Protection]:
    """Needs the conda package `MINIO`."""
    with closing(Minio(daemons, work, GATEWAY)) as store:
        yield Protection(store, work)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Needs the mark `CHROMIUM`."""
    with console.chromium() as launched:
        yield launched


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    with console.checked_page(browser) as opened:
        yield opened


@pytest.fixture
def member(daemons: Daemons, work: Path) -> Cluster:
    """A cluster of one member that serves the console."""
    return Cluster(daemons, work, size=1, flags=lambda _: console.FLAGS)
