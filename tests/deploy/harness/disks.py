"""Disks that outlive the machines they are attached to, as loop devices."""

import os
import shlex
from pathlib import Path

from harness.machines import Machine
from harness.process import run

APT = ["e2fsprogs", "mount"]

# The machines have no udev. This unit creates the devices of the attached disks at each boot.
_UNIT = """[Unit]
DefaultDependencies=no
Before=local-fs-pre.target
Wants=local-fs-pre.target

[Service]
Type=oneshot
ExecStart=sh /etc/attached-disks.sh

[Install]
WantedBy=sysinit.target
"""


class Disk:
    """A blank, sparse disk of 1 GiB."""

    def __init__(self, image: Path) -> None:
        run("truncate", "--size=1G", image)
        self.device = Path(run("losetup", "--find", "--show", image).stdout.strip())
        # Detaching an open device takes effect at its last close, so not even a killed test leaves one behind.
        self._descriptor = os.open(self.device, os.O_RDONLY)
        run("losetup", "--detach", self.device)

    def close(self) -> None:
        os.close(self._descriptor)

    def attach(self, machine: Machine, path: str) -> str:
        """Makes the disk appear at `path` and under its file system's UUID, now and at later boots. Returns `path`."""
        number, quoted = self.device.stat().st_rdev, shlex.quote(path)
        script = (
            f"mkdir -p /dev/disk/by-uuid {shlex.quote(str(Path(path).parent))}\n"
            f"mknod {quoted} b {os.major(number)} {os.minor(number)}\n"
            f"if uuid=$(blkid -p -o value -s UUID {quoted}); then ln -sf {quoted} /dev/disk/by-uuid/$uuid; fi\n"
        )
        with machine.path("/etc/attached-disks.sh").open("a") as file:
            file.write(script)
        machine.path("/etc/systemd/system/attached-disks.service").write_text(_UNIT)
        machine.run("systemctl", "enable", "--no-reload", "attached-disks")
        machine.run("sh", "-ec", script)
        return path


def detach_at_next_boot(machine: Machine) -> None:
    """Makes the machine boot without any of its disks."""
    machine.path("/etc/attached-disks.sh").write_text("")
