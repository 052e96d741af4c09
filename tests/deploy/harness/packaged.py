"""The packages of `cargo xtask dist`, and members that run from them on machines."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from harness import QUORATE
from harness.machines import APT as MACHINE_APT
from harness.machines import Machine
from harness.process import Arg, run

APT = [*MACHINE_APT, "adduser", "curl", "procps"]

_DIST = Path(os.environ["QUORATE_DIST"]).resolve()
(DEB,) = _DIST.glob("quorate_*.deb")
(TARBALL,) = _DIST.glob("quorate-*.tar.gz")


def packaged_version() -> str:
    return run("dpkg-deb", "--field", DEB, "Version").stdout.strip()


def installed_version(machine: Machine) -> str:
    return machine.run("dpkg-query", "--show", "--showformat=${Version}", "quorate").stdout


def invocation(machine: Machine) -> str:
    """An ID that changes whenever the service starts."""
    return machine.unit("quorate", "InvocationID")


def replace_binary(machine: Machine) -> None:
    """Does to the running member what installing another version does."""
    machine.run("cp", "/usr/bin/quorate", "/usr/bin/quorate.new")
    machine.run("mv", "/usr/bin/quorate.new", "/usr/bin/quorate")


def assert_secrets_are_private(machine: Machine) -> None:
    """Checks the permissions of the backup credentials and the encryption key."""
    modes = machine.run("stat", "--format=%U:%G %a", "/etc/quorate.env", "/etc/quorate/encryption.key")
    assert modes.stdout.splitlines() == ["root:root 600", "root:quorate 640"]


class Certificates:
    """The output of `quorate cert init`, and a client that uses it."""

    def __init__(self, directory: Path, hosts: Sequence[str]) -> None:
        self.directory = directory
        run(QUORATE, "cert", "init", "--dir", directory, "--hosts", ",".join(hosts))

    def read(self, name: str) -> str:
        return (self.directory / name).read_text()

    def cli(self, machine: Machine, *args: Arg, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a client command against one member."""
        files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
        tls = [f"--{flag}={self.directory / name}" for flag, name in files.items()]
        return run(
            QUORATE, f"--endpoints=https://{machine.name}:2379", "--command-timeout=60s", *tls, *args, check=check
        )

    def get(self, machine: Machine, key: str) -> str:
        return self.cli(machine, "get", key, "--print-value-only").stdout.strip()

    def voters(self, machine: Machine) -> list[str]:
        """The names of the voting members, sorted."""
        members = json.loads(self.cli(machine, "member", "list", "-w", "json").stdout)["members"]
        return sorted(member.get("name", "") for member in members if not member.get("isLearner"))

    def assert_secured(self, machine: Machine) -> None:
        """Checks the member's user, the permissions of its key, and which certificates each port accepts."""
        assert machine.run("ps", "-o", "user=", machine.unit("quorate", "MainPID")).stdout.strip() == "quorate"
        key = machine.run("stat", "--format=%U:%G %a", "/etc/quorate/certs/member.key")
        assert key.stdout.strip() == "root:quorate 640"
        assert not machine.path("/etc/quorate/certs/ca.key").exists()

        def accepts(port: int, name: str | None) -> bool:
            # From the machine itself, because a peer must connect from an address that its certificate covers.
            curl = ["curl", "--silent", "--max-time", "60", "--cacert", f"{self.directory}/ca.crt"]
            if name:
                curl += ["--cert", f"{self.directory}/{name}.crt", "--key", f"{self.directory}/{name}.key"]
            url = f"https://{machine.name}:{port}/version"
            return run("ip", "netns", "exec", machine.name, *curl, url, check=False).returncode == 0

        assert [accepts(2379, "client"), accepts(2379, None)] == [True, False]
        assert [accepts(2380, "member"), accepts(2380, "client"), accepts(2380, None)] == [True, False, False]
