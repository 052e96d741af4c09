"""Forms a cluster from `quorate init` on hosts whose names resolve as they do on real networks."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import QUORATE
from harness.network import GATEWAY, Host, Network
from harness.process import Daemon, Daemons, run

UNUSED_ADDRESS = "10.77.0.9"
# Runs a command with the files of the directory $0 in place of the host's.
WITH_FILES = 'for f in hosts resolv.conf nsswitch.conf; do mount --bind "$0/$f" "/etc/$f"; done; exec "$@"'


@pytest.fixture
def silent_name_server(network: Network) -> Iterator[str]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((GATEWAY, 53))
        yield GATEWAY


def start(daemons: Daemons, host: Host, work: Path) -> Daemon:
    files = work / "cluster/members" / host.name
    return daemons.start(
        host.name,
        *(*host.prefix, "unshare", "--mount", "sh", "-ec", WITH_FILES, files),
        *(QUORATE, "server", "--config-file", files / "quorate.yaml"),
        env={"RESOLV_MULTI": "on"},
    )


@pytest.mark.parametrize("quirk", ["own name on loopback", "dead first address", "silent name server"])
def test_a_cluster_serves(quirk: str, work: Path, network: Network, daemons: Daemons, silent_name_server: str) -> None:
    hosts = [network.add_host(name) for name in ("db1", "db2", "db3")]
    run(QUORATE, "init", "--hosts=db1,db2,db3", "--backup-url=none", "--dir", work / "cluster")
    for host in hosts:
        addresses = {other.name: other.address for other in hosts}
        if quirk == "own name on loopback":
            addresses[host.name] = "127.0.1.1"
        files = work / "cluster/members" / host.name
        lines = [f"{address} {name}\n" for name, address in addresses.items()]
        (files / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
        # Each lookup then takes twice the election timeout.
        (files / "resolv.conf").write_text(f"nameserver {silent_name_server}\noptions timeout:2 attempts:1\n")
        (files / "nsswitch.conf").write_text(
            "hosts: dns files\n" if quirk == "silent name server" else "hosts: files\n"
        )
        config = files / "quorate.yaml"
        config.write_text(config.read_text().replace("/var/lib/quorate", str(files / "data")))

    members = [start(daemons, host, work) for host in hosts]
    admin = (QUORATE, "--context", work / "cluster/admin")
    run(*admin, "status", "--wait=3m", timeout=240)
    # Autopilot founds a cluster only once every address responds, so this one appears later.
    if quirk == "dead first address":
        for host, member in zip(hosts, members, strict=True):
            member.kill()
            names = work / "cluster/members" / host.name / "hosts"
            names.write_text("".join(f"{UNUSED_ADDRESS} {other.name}\n" for other in hosts) + names.read_text())
            start(daemons, host, work)
        run(*admin, "status", "--wait=3m", timeout=240)
    for host in hosts:
        run(*admin, f"--endpoints={host.name}:2379", "--command-timeout=30s", "put", host.name, "written")
    assert run(*admin, "get", "--prefix", "db").stdout.count("written") == 3
