"""Hosts in network namespaces, joined by a bridge."""

from dataclasses import dataclass
from pathlib import Path

from harness.process import run

GATEWAY = "10.77.0.1"


@dataclass(frozen=True)
class Host:
    name: str
    address: str

    @property
    def prefix(self) -> list[str]:
        """Runs the command that follows in this host's network namespace."""
        return ["ip", "netns", "exec", self.name]


class Network:
    """The subnet 10.77.0.0/24. The test itself is at `GATEWAY`. `/etc/hosts` is replaced by a private copy."""

    def __init__(self, directory: Path) -> None:
        self.hosts: list[Host] = []
        self._hosts_file = directory / "hosts"
        self._names: dict[str, list[str]] = {}
        self.resolve("localhost", "127.0.0.1")
        self._hosts_file.chmod(0o644)
        run("mount", "--bind", self._hosts_file, "/etc/hosts")
        run("ip", "link", "add", "br0", "up", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "br0")

    def add_host(self, name: str) -> Host:
        """Adds a host at the next free address, from 10.77.0.11, and makes its name resolve."""
        host = Host(name, f"10.77.0.{11 + len(self.hosts)}")
        link = f"veth{len(self.hosts)}"
        self.hosts.append(host)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", link, "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "-n", name, "address", "add", f"{host.address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")
        self.resolve(name, host.address)
        return host

    def resolve(self, name: str, *addresses: str) -> None:
        """Makes a name resolve to these addresses on every host."""
        self._names[name] = list(addresses)
        lines = "".join(f"{address} {name}\n" for name, all_of in self._names.items() for address in all_of)
        # Written in place and truncated afterwards, so that a concurrent lookup never sees an empty file.
        self._hosts_file.touch()
        with self._hosts_file.open("r+") as file:
            file.write(lines)
            file.truncate()

    def close(self) -> None:
        for index, host in enumerate(self.hosts):
            run("ip", "link", "delete", f"veth{index}")
            run("ip", "netns", "delete", host.name)
        run("ip", "link", "delete", "br0")
        run("umount", "--lazy", "/etc/hosts")
