"""deploy/haproxy, run in HAProxy."""

import json
import signal
import time
from pathlib import Path

import pytest

from harness import DEPLOY
from harness import load_balancer_checks as checks
from harness.cluster import http_get
from harness.load_balancer import AFFINITY, LEADER, LEAST_LOAD, ZONE, HttpWatch, LoadBalancer
from harness.process import Daemon, Daemons, run, wait_for

pytestmark = pytest.mark.tools(apt=["haproxy"])

ALIVE = 23795


class HAProxy(LoadBalancer):
    ports = (LEAST_LOAD, ZONE, AFFINITY, LEADER)

    def config(self) -> Path:
        paths = {"/etc/haproxy/quorate": self.certs, "/run/haproxy": self.work, "/dev/log": self.work / "log"}
        return self.render(DEPLOY / "haproxy/haproxy.cfg", paths)

    def start(self) -> Daemon:
        return self.launch("haproxy", "haproxy", "-db", "-f", self.config())


@pytest.fixture
def proxy(work: Path, daemons: Daemons) -> HAProxy:
    haproxy = HAProxy(work, daemons)
    haproxy.cert("client", "proxy")
    return haproxy


def test_config_has_no_warnings(proxy: HAProxy) -> None:
    # -dW makes warnings fatal.
    run("haproxy", "-c", "-dW", "-f", proxy.config())


def test_routes_by_load_zone_and_client(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    checks.least_load(proxy)
    checks.large_values(proxy)
    checks.zone_and_affinity(proxy)


def wait_until_routed_to_leader(proxy: HAProxy) -> None:
    wait_for(
        "requests to reach the leader", lambda: {proxy.served_by(LEADER) for _ in range(6)} == {proxy.cluster.leader()}
    )


def test_follows_the_leader(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    wait_until_routed_to_leader(proxy)
    watch = HttpWatch(proxy, LEADER, "k")
    successor = (proxy.cluster.leader() + 1) % 3
    members = json.loads(proxy.cluster.cli("member", "list", "-w", "json").stdout)["members"]
    (member_id,) = [member["ID"] for member in members if member["name"] == f"n{successor + 1}"]
    proxy.cluster.cli("move-leader", f"{member_id:x}", "--command-timeout=60s")
    watch.wait_closed()
    wait_until_routed_to_leader(proxy)
    assert proxy.grpc_served_by(LEADER) == successor


def watch_on(proxy: HAProxy, member: int) -> HttpWatch:
    def open_watch() -> HttpWatch | None:
        watch = HttpWatch(proxy, LEAST_LOAD, "k")
        if watch.member == member:
            return watch
        watch.close()
        return None

    return wait_for(f"a watch on n{member + 1}", open_watch)


def test_closes_the_connections_of_a_frozen_member(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    follower = (proxy.cluster.leader() + 1) % 3
    watch = watch_on(proxy, follower)
    proxy.cluster.members[follower].process.send_signal(signal.SIGSTOP)
    watch.wait_closed()
    wait_for("a write", lambda: proxy.cli(LEAST_LOAD, "put", "k", "v", check=False).returncode == 0)


@pytest.mark.slow
def test_closes_connections_without_a_quorum_and_still_serves_status(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    watch = watch_on(proxy, 0)
    for member in (1, 2):
        proxy.cluster.members[member].kill()
    watch.wait_closed()
    wait_for("a serializable read", lambda: proxy.served_by(LEAST_LOAD) == 0)
    proxy.cli(LEAST_LOAD, "endpoint", "status")
    proxy.cli(LEAST_LOAD, "snapshot", "save", proxy.work / "snapshot.db")

    fallback = watch_on(proxy, 0)
    proxy.cluster.start(1)
    fallback.wait_closed()
    wait_for("a write", lambda: proxy.cli(LEAST_LOAD, "put", "k", "v", check=False).returncode == 0)


@pytest.mark.slow
def test_a_recovery_gets_through(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    for command in ["user add root --no-password", "user grant-role root root", "auth enable"]:
        proxy.cli(LEAST_LOAD, *command.split())
    for member in (1, 2):
        proxy.cluster.members[member].kill()
    wait_for("the lost quorum", lambda: http_get(f"http://{proxy.cluster.addresses[0]}:2381/readyz")[0] != 200)
    proxy.cli(ALIVE, "recover", "--yes")
    wait_for("a write", lambda: proxy.cli(LEAST_LOAD, "put", "k", "v", check=False).returncode == 0)


@pytest.mark.slow
def test_leaves_a_draining_leader_before_it_stops(proxy: HAProxy) -> None:
    proxy.start_with_cluster("--drain-delay=10m")
    leader = proxy.cluster.leader()
    watch = watch_on(proxy, leader)
    proxy.cluster.members[leader].process.terminate()

    def avoids_it() -> bool:
        return {proxy.served_by(port) for port in [LEAST_LOAD, LEADER] * 6} == {0, 1, 2} - {leader}

    wait_for("requests to go to the other members", avoids_it)
    assert http_get(f"http://{proxy.cluster.addresses[leader]}:2381/livez")[0] == 200
    # Longer than the checks take to find a member down.
    time.sleep(5)
    proxy.cli(LEAST_LOAD, "put", "k", "v")
    assert watch.next()["events"], "the member keeps its connections"


@pytest.mark.slow
def test_clients_keep_their_identity(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    checks.identities(proxy, passthrough=LEAST_LOAD)


def test_does_not_retry_a_sent_write(proxy: HAProxy) -> None:
    checks.no_retry_of_a_sent_write(proxy)


@pytest.mark.slow
@pytest.mark.parametrize(("port", "interruptions"), [(LEAST_LOAD, 3), (LEADER, 6)])
def test_rolling_restart(proxy: HAProxy, port: int, interruptions: int) -> None:
    """The leader port closes connections twice for each change of leader."""
    proxy.start_with_cluster("--drain-delay=5s")
    # Until then, followers stand in, and HAProxy closes their connections once it has found the leader.
    wait_until_routed_to_leader(proxy)
    checks.rolling_restart(proxy, port, interruptions)


@pytest.mark.slow
def test_idle_streams_stay_open(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    checks.idle_streams(proxy, LEAST_LOAD)
