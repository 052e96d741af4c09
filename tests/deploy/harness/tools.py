"""Installs the tools that tests name in `@pytest.mark.tools`."""

import fcntl
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

TOOLS = Path(os.environ["QUORATE_TOOLS"]) / "integration"


def prefix(package: str) -> Path:
    """The directory of a conda, pip or npm package. Several packages separated by spaces share one."""
    return TOOLS / re.sub(r"[^\w.]+", "-", package)


def install_apt(packages: Iterable[str]) -> None:
    """Installs Debian packages on this machine, without starting their services."""
    with _lock("apt"):
        missing = sorted(package for package in set(packages) if not _is_installed(package))
        if not missing:
            return
        env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run(["apt-get", "-qq", "update"], check=True, env=env)
        with _services_disabled():
            install = ["apt-get", "-qq", "install", "--yes", "--no-install-recommends", *missing]
            subprocess.run(install, check=True, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


def install_conda(package: str) -> None:
    """Installs a conda-forge package into `prefix(package)`."""
    create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", str(prefix(package))]
    _install_once("conda", package, [[*create, *package.split()]])


def install_pip(package: str) -> None:
    """Installs a PyPI package into a virtual environment at `prefix(package)`."""
    venv = prefix(package)
    pip = [str(venv / "bin/pip"), "install", "--quiet", "--disable-pip-version-check", *package.split()]
    _install_once("pip", package, [[sys.executable, "-m", "venv", str(venv)], pip])


def install_npm(package: str) -> None:
    """Installs an npm package into `prefix(package)`, without running its install scripts."""
    quiet = ["--no-audit", "--no-fund", "--no-update-notifier", "--loglevel=error"]
    install = ["npm", "install", "--global", "--ignore-scripts", "--prefix", str(prefix(package))]
    _install_once("npm", package, [[*install, *quiet, *package.split()]])


def _install_once(installer: str, package: str, commands: list[list[str]]) -> None:
    done = prefix(package) / ".installed"
    with _lock(installer):
        if not done.exists():
            for command in commands:
                subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
            done.touch()


def _is_installed(package: str) -> bool:
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True).stdout == "installed"


@contextmanager
def _services_disabled() -> Iterator[None]:
    policy = Path("/usr/sbin/policy-rc.d")
    if policy.exists():
        yield
        return
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    try:
        yield
    finally:
        policy.unlink()


@contextmanager
def _lock(name: str) -> Iterator[None]:
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
