"""Autopilot across hosts, with one DNS name and the same command line everywhere."""

import json

from harness import QUORATE
from harness.process import run, wait_for


def test_identical_members_form_one_cluster_and_scale_down(network, daemons, work):
    hosts = [network.add_host(f"h{number}") for number in range(5)]
    network.resolve("quorate.test", *(host.address for host in hosts))
    command = [QUORATE, "server", "--join=http://quorate.test:2380", "--cluster-size=5"]
    command.append("--listen-client-urls=http://0.0.0.0:2379")

    def start(host, *flags):
        (work / host.name).mkdir()
        named = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host.name]
        return daemons.start(host.name, *host.prefix, *named, *command, *flags, cwd=work / host.name)

    def cli(*args):
        return run(QUORATE, "--endpoints=h0:2379,h1:2379,h2:2379", *args, check=False)

    def members():
        listed = json.loads(cli("member", "list", "-w", "json").stdout or "{}").get("members", [])
        return {member.get("name"): member["peerURLs"] for member in listed if not member.get("isLearner")}

    unprotected = run(*hosts[0].prefix, *command, check=False, cwd=work)
    assert unprotected.returncode == 2 and "--join-token" in unprotected.stderr

    processes = [start(host, "--join-token=secret") for host in hosts]
    expected = {host.name: [f"http://{host.address}:2380"] for host in hosts}
    wait_for("five voters", lambda: members() == expected)
    wait_for("a write", lambda: cli("put", "key", "value").returncode == 0)

    scaled = cli("member", "scale-down", 3, "--keep=h0,h1,h2")
    assert scaled.returncode == 0, scaled.stderr
    assert [daemon.process.wait(timeout=60) for daemon in processes[3:]] == [3, 3]
    assert sorted(members()) == ["h0", "h1", "h2"]
    assert cli("get", "key", "--print-value-only").stdout == "value\n"
