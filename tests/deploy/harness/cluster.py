"""A Quorate cluster on loopback addresses, for tools that watch or front one."""

import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path

from harness import QUORATE
from harness.process import Arg, Daemon, Daemons, run, wait_for


def http_get(url: str) -> tuple[int, str]:
    """The status and body of a response."""
    try:
        with urllib.request.urlopen(url, timeout=15) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


class Cluster:
    """Member `i` is named `n{i+1}` and listens on 127.0.0.`{11+i}`: clients 2379, peers 2380, metrics 2381.

    `flags(i)` gives a member's extra flags, which override these. With `client_tls`, the CLI's TLS options, the client
    URLs use https. `program(i)` gives the words that run a member's binary.
    """

    def __init__(
        self,
        daemons: Daemons,
        directory: Path,
        size: int = 3,
        flags: Callable[[int], Sequence[Arg]] = lambda _: (),
        client_tls: Sequence[Arg] = (),
        program: Callable[[int], Sequence[Arg]] = lambda _: (QUORATE,),
    ) -> None:
        self._program = program
        self._daemons, self._directory, self.flags, self._client_tls = daemons, directory, flags, client_tls
        self.addresses = [f"127.0.0.{11 + index}" for index in range(size)]
        self.endpoints = [f"{'https' if client_tls else 'http'}://{address}:2379" for address in self.addresses]
        self.members: dict[int, Daemon] = {}
        for index in range(size):
            self.start(index)
        for index in range(size):
            self.wait_ready(index)

    def start(self, index: int) -> None:
        name, address, endpoint = f"n{index + 1}", self.addresses[index], self.endpoints[index]
        peers = ",".join(f"n{other + 1}=http://{at}:2380" for other, at in enumerate(self.addresses))
        self.members[index] = self._daemons.start(
            name,
            *self._program(index),
            *("server", "--name", name, "--data-dir", self._directory / name, "--initial-cluster", peers),
            *("--listen-client-urls", endpoint, "--advertise-client-urls", endpoint),
            *("--listen-peer-urls", f"http://{address}:2380"),
            *("--initial-advertise-peer-urls", f"http://{address}:2380"),
            *("--listen-metrics-urls", f"http://{address}:2381"),
            *self.flags(index),
        )

    def wait_ready(self, index: int) -> None:
        wait_for(f"n{index + 1} to be ready", lambda: http_get(f"http://{self.addresses[index]}:2381/readyz")[0] == 200)

    def cli(self, *args: Arg, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a client command against all members."""
        return run(QUORATE, "--endpoints", ",".join(self.endpoints), *self._client_tls, *args, check=check)

    def leader(self) -> int:
        """The index of the leader, once there is one."""

        def find() -> list[int]:
            statuses = json.loads(self.cli("endpoint", "status", "-w", "json", check=False).stdout or "[]") or []
            leaders = [s for s in statuses if s["Status"].get("leader") == s["Status"]["header"]["member_id"]]
            return [self.endpoints.index(status["Endpoint"]) for status in leaders]

        return wait_for("a leader", find)[0]
