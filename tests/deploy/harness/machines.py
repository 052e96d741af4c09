"""Hosts that boot real systemd, as systemd-nspawn containers.

Each machine's root is an in-memory overlay of this system's root, so it has every installed tool and its changes are
discarded. Tests declare `@pytest.mark.tools(apt=APT)` and use `with closing(Machines(network)) as machines`.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness.network import Network
from harness.process import Arg, Daemon, Daemons, run, wait_for

APT = ["dbus", "systemd", "systemd-container"]

# Arguments: the cgroup to enter, the cgroup2 mount, and the command. Any cgroup v1 hierarchies are hidden from it.
_IN_CGROUP = 'echo $$ > "$1/cgroup.procs" && mount --bind "$2" /sys/fs/cgroup && shift 2 && exec "$@"'


@dataclass
class Machine:
    name: str
    address: str
    pid: int
    """The process ID of the machine's systemd, as the test sees it."""

    @property
    def prefix(self) -> list[str]:
        """Runs the command that follows on the machine, as root and with a clean environment."""
        environment = ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "LANG=C.UTF-8"]
        return ["nsenter", "--all", "--target", str(self.pid), "env", "--ignore-environment", *environment]

    def run(self, *args: Arg, check: bool = True, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return run(*self.prefix, *args, check=check, stdin=stdin)

    def path(self, path: str) -> Path:
        """Where the test finds a file of the machine. Absolute symbolic links lead back out of the machine."""
        return Path(f"/proc/{self.pid}/root") / path.lstrip("/")

    def upload(self, source: Path, destination: str) -> str:
        """Copies a file or directory to the machine, and returns `destination`."""
        self.run("mkdir", "--parents", Path(destination).parent)
        run("cp", "--recursive", "--no-target-directory", source, self.path(destination))
        return destination

    def unit(self, name: str, property_name: str) -> str:
        """A property of a unit, such as `ActiveState`."""
        return self.run("systemctl", "show", "--value", "--property", property_name, name).stdout.strip()

    def wait_active(self, name: str) -> None:
        wait_for(f"{name} to be active on {self.name}", lambda: self.unit(name, "ActiveState") == "active", 180)


class Machines:
    """The machines of one test."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-machines-"))
        self._cgroup = _current_cgroup() / self._directory.name
        self._daemons = Daemons(self._directory)
        self._running: dict[str, tuple[Machine, Daemon]] = {}
        self._cgroup.mkdir()
        run("mount", "-t", "tmpfs", "tmpfs", self._directory)

    def boot(self, name: str) -> Machine:
        """Adds a host to the network and returns once it has booted."""
        host = self._network.add_host(name)
        root, upper, scratch = (self._directory / name / part for part in ("root", "upper", "work"))
        for directory in (root, upper, scratch):
            directory.mkdir(parents=True)
        run("mount", "-t", "overlay", "-o", f"lowerdir=/,upperdir={upper},workdir={scratch}", "overlay", root)
        _prepare_root(root, name)
        machine = Machine(name, host.address, pid=0)
        self._start(machine)
        return machine

    def reboot(self, machine: Machine) -> None:
        """Shuts the machine down cleanly and boots it again with the same files."""
        machine.run("systemctl", "poweroff", "--no-block", check=False)  # The shutdown may kill systemctl itself.
        self._running.pop(machine.name)[1].process.wait(timeout=180)
        self._start(machine)

    def close(self) -> None:
        """Prints the end of each journal, which pytest shows if the test failed, and destroys the machines."""
        for machine, nspawn in self._running.values():
            print(f"--- journal of {machine.name}")
            print(machine.run("journalctl", "--lines=40", "--no-hostname", check=False).stdout)
            with suppress(ProcessLookupError):
                os.kill(machine.pid, signal.SIGKILL)
            nspawn.process.wait(timeout=180)
        for nspawn in self._daemons.started:
            nspawn.kill()
        wait_for("the machines to stop", lambda: "populated 0" in (self._cgroup / "cgroup.events").read_text())
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(directory)
        run("umount", "--lazy", self._directory)
        self._directory.rmdir()

    def _start(self, machine: Machine) -> None:
        name = machine.name
        cgroup = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self._cgroup))
        cgroup.chmod(0o755)
        nspawn = self._daemons.start(
            name,
            *("unshare", "--mount", "sh", "-c", _IN_CGROUP, "sh", cgroup, _cgroup_mount()),
            *("systemd-nspawn", "--boot", "--register=no", "--keep-unit", "--settings=no", "--console=read-only"),
            *("--link-journal=no", "--resolv-conf=off", "--timezone=off", "--bind-ro=/etc/hosts"),
            *(f"--machine={name}", f"--directory={self._directory / name / 'root'}"),
            *(f"--network-namespace-path=/run/netns/{name}", "systemd.unit=multi-user.target"),
        )

        def init_pid() -> int:
            assert nspawn.process.poll() is None, f"{name} did not boot:\n{nspawn.output()}"
            for pid in (cgroup / "payload/init.scope/cgroup.procs").read_text().split():
                if Path(f"/proc/{pid}/status").read_text().count(f"NSpid:\t{pid}\t1\n"):
                    return int(pid)
            return 0

        machine.pid = wait_for(f"systemd to start on {name}", init_pid, 180)
        self._running[name] = (machine, nspawn)
        wait_for(f"systemd to listen on {name}", machine.path("/run/dbus/system_bus_socket").exists, 180)
        # Not multi-user.target, which waits for enabled services that may in turn wait for other machines.
        machine.wait_active("basic.target")


def _cgroup_mount() -> str:
    return run("findmnt", "--types=cgroup2", "--first-only", "--noheadings", "--output=TARGET").stdout.strip()


def _current_cgroup() -> Path:
    return Path(_cgroup_mount() + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())


def _prepare_root(root: Path, name: str) -> None:
    """Removes this system's enabled services, package lists, mounts, name servers and identity from the overlay."""
    for directory in [root / "etc/systemd/system", root / "var/lib/apt/lists", *root.glob("etc/rc?.d")]:
        shutil.rmtree(directory)
        directory.mkdir()
    (root / "usr/sbin/policy-rc.d").unlink(missing_ok=True)
    # Otherwise every package installation indexes the manual pages.
    (root / "var/lib/man-db/auto-update").unlink(missing_ok=True)
    files = {"fstab": "", "resolv.conf": "", "hostname": f"{name}\n", "machine-id": f"{os.urandom(16).hex()}\n"}
    for file, content in files.items():
        (root / "etc" / file).unlink(missing_ok=True)
        (root / "etc" / file).write_text(content)
