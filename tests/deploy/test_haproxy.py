"""deploy/haproxy, run in HAProxy."""

import json
from pathlib import Path

import pytest

from harness import DEPLOY
from harness import load_balancer_checks as checks
from harness.cluster import http_get
from harness.load_balancer import AFFINITY, LEADER, LEAST_LOAD, ZONE, HttpWatch, LoadBalancer
from harness.process import Daemon, Daemons, run, wait_for

pytestmark = pytest.mark.tools(apt=["haproxy"])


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


def test_follows_the_leader(proxy: HAProxy) -> None:
    proxy.start_with_cluster()

    def routes_to_leader() -> bool:
        return {proxy.served_by(LEADER) for _ in range(6)} == {proxy.cluster.leader()}

    wait_for("requests to reach the leader", routes_to_leader)
    watch = HttpWatch(proxy, LEADER, "k")
    successor = (proxy.cluster.leader() + 1) % 3
    members = json.loads(proxy.cluster.cli("member", "list", "-w", "json").stdout)["members"]
    (member_id,) = [member["ID"] for member in members if member["name"] == f"n{successor + 1}"]
    proxy.cluster.cli("move-leader", f"{member_id:x}", "--command-timeout=60s")
    watch.wait_closed()
    wait_for("requests to reach the new leader", routes_to_leader)
    assert proxy.grpc_served_by(LEADER) == successor


@pytest.mark.slow
def test_leaves_a_draining_leader_before_it_stops(proxy: HAProxy) -> None:
    proxy.start_with_cluster("--drain-delay=10m")
    leader = proxy.cluster.leader()
    proxy.cluster.members[leader].process.terminate()

    def avoids_it() -> bool:
        return {proxy.served_by(port) for port in [LEAST_LOAD, LEADER] * 6} == {0, 1, 2} - {leader}

    wait_for("requests to go to the other members", avoids_it)
    assert http_get(f"http://{proxy.cluster.addresses[leader]}:2381/livez")[0] == 200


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
    checks.rolling_restart(proxy, port, interruptions)


@pytest.mark.slow
def test_idle_streams_stay_open(proxy: HAProxy) -> None:
    proxy.start_with_cluster()
    checks.idle_streams(proxy, LEAST_LOAD)
