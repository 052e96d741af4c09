"""A disposable sandbox for container runtimes and orchestrators.

These tools create cgroups, mounts, firewall rules and detached processes. A `Sandbox` confines all of that to its own
namespaces and cgroup subtree, so that `close` removes it.
"""

import shlex
import subprocess
import uuid
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Self

from harness.network import Host
from harness.process import Arg, Daemon, Daemons, run, wait_for

CGROUPS = Path("/sys/fs/cgroup")
PRIVATE_DIRECTORIES = ("/run", "/var/lib", "/var/log", "/var/tmp", "/var/cache", "/dev/shm")


class Sandbox:
    """Uses the network namespace of `host`. Files outside `PRIVATE_DIRECTORIES` are shared with the test."""

    def __init__(self, host: Host, daemons: Daemons) -> None:
        self.host, self._daemons = host, daemons
        self._cgroups = _create_cgroups()
        self._enter_script = daemons.logs / f"enter-{host.name}"
        writes = [f"echo $$ >{shlex.quote(str(cgroup))}/$1/cgroup.procs" for cgroup in self._cgroups.values()]
        self._enter_script.write_text("\n".join([*writes, "shift", 'exec "$@"']))
        script = [
            *(f"mount -t tmpfs -o mode=755 tmpfs {directory}" for directory in PRIVATE_DIRECTORIES),
            *self._mount_sys(),
            # These settings belong to the whole kernel, so no tool may change them.
            *(f"mount --bind -o ro /proc/sys/{group} /proc/sys/{group}" for group in ("kernel", "vm")),
            "mount --make-rshared /",
            f"hostname {shlex.quote(host.name)}",
            "echo started",
            # As PID 1, the shell reaps orphans while it waits.
            "sleep infinity & wait",
        ]
        self._init = daemons.start(
            f"machine-{host.name}",
            *self._enter_cgroups("."),
            *("nsenter", f"--net=/run/netns/{host.name}"),
            *("unshare", "--cgroup", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"),
            *("bash", "-ec", "\n".join(script)),
        )
        wait_for(f"{host.name} to start", lambda: "started" in self._init.output())
        parent = self._init.process.pid
        self._pid = int(run("pgrep", "--parent", parent).stdout)
        # cgroup v2 delegates controllers only from a cgroup that holds no processes.
        for cgroup in self._cgroups.values():
            for pid in (cgroup / "cgroup.procs").read_text().split():
                (cgroup / "init/cgroup.procs").write_text(pid)

    @property
    def prefix(self) -> list[Arg]:
        """Runs the command that follows on this machine."""
        return [*self._enter_cgroups("init"), "nsenter", "--all", "--target", self._pid]

    def run(
        self,
        *args: Arg,
        check: bool = True,
        env: Mapping[str, str] | None = None,
        stdin: str = "",
        timeout: float = 300,
    ) -> subprocess.CompletedProcess[str]:
        return run(*self.prefix, *args, check=check, env=env, stdin=stdin, timeout=timeout)

    def start(self, name: str, *args: Arg, env: Mapping[str, str] | None = None) -> Daemon:
        return self._daemons.start(name, *self.prefix, *args, env=env)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kills every process on the machine, like a power cut."""
        self._init.kill()
        while self._cgroups:
            _, cgroup = self._cgroups.popitem()
            wait_for(f"{cgroup} to be empty", partial(_remove_cgroup, cgroup))

    def _enter_cgroups(self, child: str) -> list[str]:
        return ["sh", "-e", str(self._enter_script), child]

    def _mount_sys(self) -> list[str]:
        """Commands that make /sys show only this machine's network devices and cgroups."""
        staging = Path("/run/cgroup")
        binds = [(cgroup, staging / mount.relative_to(CGROUPS)) for mount, cgroup in self._cgroups.items()]
        return [
            f"mount --mkdir -t tmpfs tmpfs {staging}",
            *(shlex.join(["mount", "--mkdir", "--bind", str(source), str(target)]) for source, target in binds),
            "umount --lazy /sys",
            "mount -t sysfs sysfs /sys",
            f"mount --move {staging} {CGROUPS}",
        ]


def _create_cgroups() -> dict[Path, Path]:
    """Creates a cgroup with the child `init` in each hierarchy, and returns them by mount point."""
    name = f"quorate-{uuid.uuid4().hex}"
    if (CGROUPS / "cgroup.controllers").exists():
        cgroups = {CGROUPS: CGROUPS / name}
    else:
        cgroups = {}
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, current = line.split(":", 2)
            mount = CGROUPS / (controllers.removeprefix("name=") or "unified")
            if mount.is_dir():
                # Below the test's own cgroup, whose limits therefore still apply.
                cgroups[mount] = mount / current.lstrip("/") / name
    for mount, cgroup in cgroups.items():
        for directory in (cgroup, cgroup / "init"):
            directory.mkdir()
            for setting in ("cpuset.cpus", "cpuset.mems") if mount.name == "cpuset" else ():
                (directory / setting).write_text((directory.parent / setting).read_text())
        # By default, all of the machine's processes together would get the CPU time of one process outside it.
        for setting, weight in (("cpu.shares", 8 * 1024), ("cpu.weight", 8 * 100)):
            if (cgroup / setting).exists():
                (cgroup / setting).write_text(str(weight))
    return cgroups


def _remove_cgroup(cgroup: Path) -> bool:
    for child in cgroup.iterdir():
        if child.is_dir():
            _remove_cgroup(child)
    cgroup.rmdir()
    return True
