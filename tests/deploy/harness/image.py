"""Builds the container image the way deploy/docker/README.md describes."""

import shutil
from pathlib import Path

from harness import DEPLOY, QUORATE, ROOT
from harness.process import run
from harness.sandbox import Sandbox

APT = ["binutils", "buildah", "ca-certificates", "procps", "runc"]
IMAGE = "localhost/quorate:latest"


def build_image(machine: Sandbox, work: Path) -> None:
    """Builds `IMAGE` from the binary under test, in the machine's buildah and podman storage."""
    context = work / "context"
    run(DEPLOY / "docker/stage.sh", QUORATE, context / "target/image")
    shutil.copy(ROOT / ".dockerignore", context)
    # The OCI format has no health check.
    machine.run("buildah", "build", "--format=docker", "--tag", IMAGE, "--file", DEPLOY / "docker/Dockerfile", context)
