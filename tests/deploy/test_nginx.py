"""deploy/nginx, run in nginx."""

from pathlib import Path

import pytest

from harness import DEPLOY
from harness import load_balancer_checks as checks
from harness.dropping_members import MARKER, dropping_members
from harness.load_balancer import ADDRESS, AFFINITY, LEAST_LOAD, MEMBERS, PASSTHROUGH, ZONE, LoadBalancer, encode
from harness.process import Arg, Daemon, Daemons, run

pytestmark = pytest.mark.tools(apt=["nginx", "libnginx-mod-stream"])


class Nginx(LoadBalancer):
    ports = (LEAST_LOAD, ZONE, AFFINITY, PASSTHROUGH)

    def program(self) -> list[Arg]:
        paths = {
            "/etc/nginx/quorate": self.certs,
            "/run/nginx.pid": self.work / "nginx.pid",
            "/var/log/nginx/error.log": self.work / "nginx.log",
        }
        return ["nginx", "-c", self.render(DEPLOY / "nginx/nginx.conf", paths)]

    def start(self) -> Daemon:
        return self.launch("nginx", *self.program(), "-g", "daemon off;")


@pytest.fixture
def proxy(work: Path, daemons: Daemons) -> Nginx:
    nginx = Nginx(work, daemons)
    nginx.cert("member", "proxy", "--hosts", ADDRESS)
    return nginx


def test_config_has_no_warnings(proxy: Nginx) -> None:
    assert "[warn]" not in run(*proxy.program(), "-t").stderr


def test_routes_by_load_zone_and_client(proxy: Nginx) -> None:
    proxy.start_with_cluster()
    checks.least_load(proxy)
    checks.large_values(proxy)
    checks.zone_and_affinity(proxy)


@pytest.mark.slow
def test_does_not_lend_its_identity(proxy: Nginx) -> None:
    proxy.start_with_cluster()
    checks.identities(proxy, passthrough=PASSTHROUGH, terminating=LEAST_LOAD)


def test_does_not_retry_a_sent_write(proxy: Nginx) -> None:
    checks.no_retry_of_a_sent_write(proxy)


def test_verifies_members(proxy: Nginx) -> None:
    """A server with a certificate from the right CA, but for another name, gets no request."""
    proxy.cert("member", "unrelated", "--hosts", "unrelated.example.com")
    with dropping_members(MEMBERS, proxy.certs / "unrelated") as received:
        proxy.start()
        status, _ = proxy.post(LEAST_LOAD, "/v3/kv/put", {"key": encode(MARKER)})
    assert (status, received) == (502, [])


@pytest.mark.slow
@pytest.mark.parametrize("port", [LEAST_LOAD, PASSTHROUGH])
def test_rolling_restart(proxy: Nginx, port: int) -> None:
    proxy.start_with_cluster("--drain-delay=5s")
    checks.rolling_restart(proxy, port)


@pytest.mark.slow
def test_idle_streams_stay_open(proxy: Nginx) -> None:
    proxy.start_with_cluster()
    checks.idle_streams(proxy, LEAST_LOAD, PASSTHROUGH)
