"""The behaviour that every load balancer configuration must have."""

import base64
import itertools
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import QUORATE
from harness.cluster import http_get
from harness.dropping_members import MARKER, dropping_members
from harness.load_balancer import (
    AFFINITY,
    LEAST_LOAD,
    MEMBERS,
    ZONE,
    HttpWatch,
    LoadBalancer,
    encode,
)
from harness.process import run, wait_for


def least_load(proxy: LoadBalancer) -> None:
    """While two members hold a watch each, the third gets the requests. Round robin would not do that."""
    watches = [HttpWatch(proxy, LEAST_LOAD, "k") for _ in range(2)]
    assert watches[0].member != watches[1].member, "both watches went to one member"
    (idle,) = {0, 1, 2} - {watch.member for watch in watches}
    # A request that has just finished may still count as load, so wait for a run without such a tie.
    wait_for("HTTP calls to go to the idle member", lambda: {proxy.served_by(LEAST_LOAD) for _ in range(6)} == {idle})
    wait_for("gRPC calls to go there too", lambda: {proxy.grpc_served_by(LEAST_LOAD) for _ in range(3)} == {idle})
    for watch in watches:
        assert watch.next()["events"][0]["kv"]["value"] == encode("v"), "the watch did not stream the write"
        watch.close()


def zone_and_affinity(proxy: LoadBalancer) -> None:
    """Clients stay with the local member, or with the one for their address. Only those of a dead member move."""
    sources = [f"127.0.1.{host}" for host in range(1, 21)]

    def assignment() -> list[int | None]:
        return [proxy.served_by(AFFINITY, source) for source in sources]

    local = {proxy.served_by(ZONE) for _ in range(6)} | {proxy.grpc_served_by(ZONE)}
    assert local == {0}, f"the zone port used members {local}"
    before = assignment()
    assert set(before) == {0, 1, 2} and assignment() == before, f"unstable or uneven assignment: {before}"
    assert proxy.grpc_served_by(AFFINITY) == proxy.served_by(AFFINITY), "gRPC and HTTP went to different members"

    proxy.cluster.members[0].kill()
    wait_for("the other zones to take over", lambda: {proxy.served_by(ZONE) for _ in range(6)} == {1, 2})
    after = assignment()
    moved = [(old, new) for old, new in zip(before, after, strict=True) if old != new]
    assert set(after) == {1, 2} and all(old == 0 for old, _ in moved), f"clients moved: {moved}"

    proxy.cluster.start(0)
    wait_for("the local member to take over again", lambda: {proxy.served_by(ZONE) for _ in range(6)} == {0})


def identities(proxy: LoadBalancer, passthrough: int, terminating: int | None = None) -> None:
    """Clients need a certificate from the CA. It logs them in only where TLS is passed through."""
    run(QUORATE, "cert", "init", "--dir", proxy.certs / "other")
    for port, identity in itertools.product(proxy.ports, [None, "other/client"]):
        status, _ = proxy.post(port, "/v3/kv/put", {"key": encode("stranger")}, identity)
        assert status in (None, 400), f"port {port} responded {status} to the identity {identity}"
    assert proxy.cli(LEAST_LOAD, "get", "stranger").stdout == "", "a client without a valid certificate wrote a key"

    proxy.cert("client", "app")
    for command in [
        "user add root --no-password",
        "user grant-role root root",
        "user add proxy --no-password",
        "user grant-role proxy root",
        "user add app:secret",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ]:
        proxy.cli(passthrough, *command.split())
    denied, anonymous = "permission denied", "user name is empty"
    cases: list[tuple[int, str, list[str], str, str | None]] = [
        (passthrough, "client", [], "other", None),
        (passthrough, "app", [], "app/k", None),
        (passthrough, "app", [], "other", denied),
    ]
    if terminating:
        cases += [
            (terminating, "client", [], "app/k", anonymous),
            (terminating, "app", [], "app/k", anonymous),
            (terminating, "app", ["--user=app:secret"], "app/k", None),
            (terminating, "app", ["--user=app:secret"], "other", denied),
        ]
    for port, identity, login, key, refusal in cases:
        result = proxy.cli(port, "put", key, "v", *login, identity=identity, check=False)
        assert refusal in result.stderr if refusal else result.returncode == 0, result


def no_retry_of_a_sent_write(proxy: LoadBalancer) -> None:
    """The proxy neither repeats a write whose member died, nor responds in a way that makes a gRPC client repeat it."""
    for port in proxy.ports:
        with dropping_members(MEMBERS, proxy.certs / "member") as received:
            daemon = proxy.start()
            status, _ = proxy.post(port, "/v3/kv/put", {"key": encode(MARKER)})
            assert status in (None, 502) and len(received) == 1, f"port {port}: {status}; received by {received}"
            result = proxy.cli(port, "put", MARKER, "v", check=False)
            assert result.returncode != 0 and len(received) == 2, f"port {port}: {result}; received by {received}"
            daemon.stop()


def large_values(proxy: LoadBalancer) -> None:
    value = "x" * 1_400_000
    run(*proxy.command(LEAST_LOAD), "put", "large", stdin=value)
    assert proxy.cli(LEAST_LOAD, "get", "large", "--print-value-only").stdout == f"{value}\n", "the value differs"


def rolling_restart(proxy: LoadBalancer, port: int, interruptions: int = 3) -> None:
    """Writes continue while each member is down, and one watch sees every revision once, in order."""
    first = json.loads(proxy.cli(port, "put", "w/first", "v", "-w", "json").stdout)["header"]["revision"]
    watch = proxy.daemons.start("watch", *proxy.command(port), "watch", "--prefix", "w/", "--rev", first, "-w", "json")
    acknowledged, failed, stop = ["w/first"], list[str](), threading.Event()

    def write() -> None:
        for key in (f"w/{number}" for number in itertools.count()):
            if stop.wait(0.1):
                return
            (failed if proxy.cli(port, "put", key, "v", check=False).returncode else acknowledged).append(key)

    def wait_for_writes(when: str) -> None:
        goal = len(acknowledged) + 3
        wait_for(f"writes {when}", lambda: len(acknowledged) >= goal)

    def events() -> list[tuple[int, str]]:
        lines = [line for line in watch.output().split("\n")[:-1] if line.startswith("{")]
        pairs = [event["kv"] for line in lines for event in json.loads(line)["Events"] or []]
        return [(pair["mod_revision"], base64.b64decode(pair["key"]).decode()) for pair in pairs]

    wait_for("the watch to start", events)
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            for index in range(3):
                assert proxy.cluster.members[index].stop() == 0, f"n{index + 1} did not stop cleanly"
                wait_for_writes(f"without n{index + 1}")
                proxy.cluster.start(index)
                proxy.cluster.wait_ready(index)
                proxy.wait_in_rotation(index)
        finally:
            stop.set()
        writer.result()

    last = json.loads(proxy.cli(port, "put", "w/last", "v", "-w", "json").stdout)["header"]["revision"]
    wait_for("the watch to catch up", lambda: (last, "w/last") in events())
    revisions, keys = zip(*events(), strict=True)
    print(f"{len(acknowledged)} writes were acknowledged and {len(failed)} failed")
    assert list(revisions) == list(range(first, last + 1)), f"the watch has a gap or a repeat: {revisions}"
    assert len(set(keys)) == len(keys), f"a write was applied twice: {keys}"
    assert set(keys) >= set(acknowledged), f"acknowledged writes are missing: {set(acknowledged) - set(keys)}"
    # There is one writer, so each interruption of the connections, such as a shutdown, can fail at most one write.
    assert len(failed) <= interruptions, f"failed writes: {failed}"


def idle_streams(proxy: LoadBalancer, *ports: int) -> None:
    """Streams outlast 80 s of silence, which is longer than the proxies' usual timeouts, without reconnecting."""

    def streams_started() -> dict[str, float]:
        metrics = "".join(http_get(f"http://{member}:2381/metrics")[1] for member in MEMBERS)
        pattern = r'^grpc_server_started_total\{{.*grpc_method="{}".*\}} (\S+)$'
        methods = ("Watch", "LeaseKeepAlive")
        return {name: sum(map(float, re.findall(pattern.format(name), metrics, re.MULTILINE))) for name in methods}

    # The client renews a lease after a third of its TTL.
    lease = proxy.cli(LEAST_LOAD, "lease", "grant", 900).stdout.split()[1]
    keep_alive = proxy.daemons.start("lease", *proxy.command(LEAST_LOAD), "lease", "keep-alive", lease)
    watches = [proxy.daemons.start(f"watch-{port}", *proxy.command(port), "watch", "k", "--rev", 1) for port in ports]
    http_watch = HttpWatch(proxy, LEAST_LOAD, "k")

    def assert_delivered(value: str) -> None:
        proxy.cli(LEAST_LOAD, "put", "k", value)
        wait_for("the gRPC watches", lambda: all(value in watch.output() for watch in watches))
        assert http_watch.next()["events"][0]["kv"]["value"] == encode(value), "the HTTP watch missed the write"

    wait_for("the first renewal", lambda: "keepalived" in keep_alive.output())
    assert_delivered("before")
    started = streams_started()
    assert all(started.values()), f"streams are not counted: {started}"
    time.sleep(80)
    assert_delivered("after")
    assert streams_started() == started, f"streams were reopened: {started}, then {streams_started()}"
    assert keep_alive.process.poll() is None, keep_alive.output()
    http_watch.close()
