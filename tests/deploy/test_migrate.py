"""`quorate migrate` under load: a real kube-apiserver moves from etcd and back. Every test prints its times."""

import base64
import http.client
import itertools
import json
import os
import re
import shutil
import ssl
import threading
import time
import urllib.request

import pytest

from harness import QUORATE
from harness.cluster import Cluster, http_get
from harness.process import run, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.tools(apt=["etcd-client", "etcd-server", "openssl"])]

ETCD = "http://127.0.0.9:2379"
TARGET = ",".join(f"http://127.0.0.{11 + index}:2379" for index in range(3))
MIGRATE = (QUORATE, "migrate", "--from", ETCD, "--endpoints", TARGET)
# More than `migrate` replays key by key. The manual's figures use 2000.
SOURCE_MEGABYTES = int(os.environ.get("MIGRATE_SOURCE_MEGABYTES", "300"))
MAPS = "/api/v1/namespaces/default/configmaps"
KINDS = [
    *(f"/api/v1/{kind}" for kind in ("configmaps", "events", "namespaces", "secrets", "services")),
    "/apis/rbac.authorization.k8s.io/v1/clusterroles",
]


def start_etcd(daemons, directory):
    daemon = daemons.start(
        directory.name,
        *("etcd", "--data-dir", directory, "--listen-peer-urls=http://127.0.0.9:2380"),
        *(f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}", f"--quota-backend-bytes={8 << 30}"),
    )
    wait_for("etcd", lambda: http_get(f"{ETCD}/health")[0] == 200, timeout=300)
    return daemon


@pytest.fixture
def etcd(daemons, work):
    return start_etcd(daemons, work / "etcd")


class ApiServer:
    def __init__(self, daemons, work, store):
        key, tokens = work / "service-accounts.key", work / "tokens.csv"
        if not key.exists():
            run("openssl", "genrsa", "-out", key, "2048")
        tokens.write_text("admin,admin,admin,system:masters\n")
        self.daemon = daemons.start(
            "kube-apiserver",
            *("kube-apiserver", f"--etcd-servers={store}", "--etcd-compaction-interval=20s"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"),
            *("--cert-dir", work / "apiserver", "--token-auth-file", tokens, "--authorization-mode=RBAC"),
            *("--service-account-key-file", key, "--service-account-signing-key-file", key),
            *("--service-account-issuer=https://kubernetes.example", "--service-cluster-ip-range=10.0.0.0/24"),
        )
        certificate = work / "apiserver/apiserver.crt"
        self.tls = wait_for("the certificate", lambda: ssl.create_default_context(cafile=certificate), timeout=180)
        wait_for("the API server", lambda: self.open("GET", "/readyz").read(), timeout=180)

    def open(self, method, path, body=None):
        headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(f"https://127.0.0.1:6443{path}", data, headers, method=method)
        return urllib.request.urlopen(request, timeout=60, context=self.tls)

    def call(self, method, path, body=None):
        with self.open(method, path, body) as response:
            return json.load(response)

    def objects(self):
        return {kind: self.call("GET", kind)["items"] for kind in KINDS}


class Load:
    """Creates, updates and deletes config maps, and records events, which Kubernetes attaches to leases."""

    def __init__(self, api, prefix="load"):
        self.api, self.prefix, self.rounds, self.errors, self.stopping = api, prefix, [], [], threading.Event()
        self.threads = [threading.Thread(target=self.write, args=(writer,), daemon=True) for writer in range(4)]
        for thread in self.threads:
            thread.start()

    def write(self, writer):
        try:
            for number in itertools.takewhile(lambda _: not self.stopping.is_set(), itertools.count()):
                name = f"{self.prefix}-{writer}-{number}"
                created = self.api.call("POST", MAPS, {"metadata": {"name": name}})
                self.api.call("PUT", f"{MAPS}/{name}", {**created, "data": {"text": name * 50}})
                about = {"kind": "ConfigMap", "namespace": "default", "name": name}
                event = {"metadata": {"name": name}, "involvedObject": about}
                self.api.call("POST", "/api/v1/namespaces/default/events", event)
                if number % 3 == 0:
                    self.api.call("DELETE", f"{MAPS}/{name}")
                self.rounds.append(name)
        except OSError as error:
            self.errors.append(error)

    def wait(self, rounds):
        goal = len(self.rounds) + rounds
        wait_for("the load", lambda: len(self.rounds) >= goal or self.errors, timeout=300)
        assert not self.errors

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        assert not self.errors


class Puts:
    """Puts of 1 KB through the JSON gateway, at a fixed interval for each writer."""

    def __init__(self, address, keyspace, per_second):
        self.address, self.headers = address, {"quorate-keyspace": keyspace}
        self.latencies, self.errors, self.stopping, self.began = [], [], threading.Event(), time.monotonic()
        writers = -(-per_second // 20)
        self.interval = writers / per_second
        self.threads = [threading.Thread(target=self.write, args=(writer,), daemon=True) for writer in range(writers)]
        for thread in self.threads:
            thread.start()

    def write(self, writer):
        connection = http.client.HTTPConnection(self.address, timeout=60)
        due = self.began
        for number in itertools.count():
            if self.stopping.wait(due - time.monotonic()):
                return
            due = max(due + self.interval, time.monotonic())
            put = {"key": f"puts/{writer}/{number % 100}".encode(), "value": os.urandom(1000)}
            body = json.dumps({name: base64.b64encode(data).decode() for name, data in put.items()})
            sent = time.monotonic()
            try:
                connection.request("POST", "/v3/kv/put", body.encode(), self.headers)
                response = connection.getresponse()
                text = response.read()
            except OSError as error:
                return self.errors.append(error)
            if response.status != 200:
                return self.errors.append(text)
            self.latencies.append(time.monotonic() - sent)

    def stop(self):
        """Describes the rate and the latency."""
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        assert not self.errors
        rate, latencies = len(self.latencies) / (time.monotonic() - self.began), sorted(self.latencies)
        p99 = latencies[len(latencies) * 99 // 100]
        return f"{rate:.0f} puts/s, p99 {p99 * 1000:.0f} ms, at most {latencies[-1] * 1000:.0f} ms"


def fill(work):
    """Imports keys of 10 KB that Kubernetes does not read."""
    with (work / "filler.csv").open("w") as file:
        file.write("id,text\n")
        file.writelines(f"{number},{os.urandom(5000).hex()}\n" for number in range(SOURCE_MEGABYTES * 100))
    columns = ("--format=csv", "--key=id", "--prefix=filler/")
    run(QUORATE, "--endpoints", ETCD, "--command-timeout=60s", "import", work / "filler.csv", *columns, timeout=1800)
    (work / "filler.csv").unlink()


def count_keys(endpoints):
    output = run(QUORATE, "--endpoints", endpoints, "get", "", "--prefix", "--count-only", "-w", "fields").stdout
    return int(re.search(r'"Count" : (\d+)', output)[1])


def update(api, objects, name):
    """A resource version that the earlier store issued is still good for an update."""
    old = next(item for item in objects["/api/v1/configmaps"] if item["metadata"]["name"] == name)
    new = api.call(
        "PUT", f"{MAPS}/{name}", {**old, "data": {"text": f"moved from {old['metadata']['resourceVersion']}"}}
    )
    assert int(new["metadata"]["resourceVersion"]) > int(old["metadata"]["resourceVersion"])


def cut_over(follower, *options):
    """Returns the duration of the cutover command in seconds."""
    started = time.monotonic()
    run(*MIGRATE, *options, "--cutover")
    seconds = time.monotonic() - started
    assert follower.process.wait(timeout=60) == 0
    return seconds


def lags(follower):
    """Every reported lag, in revisions and seconds."""
    return [(int(count), int(age)) for count, age in re.findall(r"lag (\d+) \((\d+) s\)", follower.output())]


def peak_lag(follower):
    revisions, seconds = map(max, zip(*lags(follower), strict=True))
    return f"peak lag {revisions} revisions and {seconds} s"


def catch_up(follower, writes, is_done):
    """Halves the rate of `writes` while the lag grows, because a slow machine may replay less than it writes."""
    judged = 0

    def step():
        nonlocal judged
        recent = [revisions for revisions, _ in lags(follower)[judged:]]
        if len(recent) >= 10:
            judged += len(recent)
            if recent[-1] > recent[0]:
                writes.interval = min(2 * writes.interval, 1)
        return follower.process.poll() is not None or is_done()

    wait_for("the target to catch up", step, timeout=1800)
    assert follower.process.poll() is None, follower.output()


def wait_while_replaying(follower, is_done):
    """Has no deadline while the target advances, because an unoptimized server needs minutes to catch up."""

    def target():
        return re.findall(r"target revision (\d+)", follower.output())[-1]

    def wait_for_progress(before):
        wait_for("the target to advance", lambda: is_done() or target() != before, timeout=600)

    while not is_done():
        wait_for_progress(target())


@pytest.fixture
def report(capsys):
    def show(text):
        with capsys.disabled():
            print(f"\n{text}")

    return show


@pytest.mark.tools(conda=["kubernetes-server=1.34.3"])
def test_kube_apiserver_keeps_its_objects_and_resource_versions(etcd, daemons, work, report):
    api = ApiServer(daemons, work, ETCD)
    load = Load(api)
    load.wait(100)

    def member(index):
        peers = ",".join(f"n{other + 1}=http://127.0.0.{11 + other}:2380" for other in range(3))
        identity = ("--name", f"n{index + 1}", "--data-dir", work / f"n{index + 1}", "--initial-cluster", peers)
        return (*identity, f"--initial-advertise-peer-urls=http://127.0.0.{11 + index}:2380")

    follower = daemons.start("migrate", *MIGRATE, *member(0), cwd=work)
    wait_for("the seed", lambda: "Waiting for the target" in follower.output())
    for index in (1, 2):
        run(QUORATE, "snapshot", "restore", work / "migration.db", "--bump-revision=0", *member(index))
    Cluster(daemons, work)
    wait_for("the verification", lambda: "Verified all" in follower.output())
    load.wait(400)
    load.stop()

    before = api.objects()
    api.daemon.kill()
    seconds = cut_over(follower)
    etcd.kill()
    api = ApiServer(daemons, work, TARGET)
    assert api.objects() == before

    update(api, before, "load-0-1")
    report(f"{sum(map(len, before.values()))} objects: cutover {seconds:.1f} s, {peak_lag(follower)}")


@pytest.mark.tools(conda=["kubernetes-server=1.34.3"])
def test_kube_apiserver_moves_from_a_large_etcd_into_a_keyspace_and_back(etcd, daemons, work, report):
    fill(work)
    api = ApiServer(daemons, work, ETCD)
    load = Load(api)
    load.wait(50)
    load.stop()
    wait_for("a compaction", lambda: run(QUORATE, "--endpoints", ETCD, "get", "k", "--rev=2", check=False).returncode)
    ports = [f"http://127.0.0.{11 + index}:2391" for index in range(3)]
    cluster = Cluster(daemons, work, flags=lambda index: [f"--listen-keyspace-urls=kube={ports[index]}"])
    cluster.cli("keyspace", "create", "kube", "--quota", "8GiB")
    cluster.cli("keyspace", "create", "neighbour")
    neighbour, writes = Puts("127.0.0.11:2379", "neighbour", 20), Puts("127.0.0.9:2379", "default", 600)

    follower = daemons.start("migrate", *MIGRATE, "--keyspace=kube")
    catch_up(follower, writes, lambda: "Verified all" in follower.output())
    copy_seconds = time.monotonic() - writes.began
    assert "from a snapshot" in follower.output(), follower.output()
    load = Load(api, "during")
    load.wait(50)
    load.stop()
    catch_up(follower, writes, lambda: lags(follower)[-1][1] == 0)
    report(f"etcd took {writes.stop()}")
    before = api.objects()
    api.daemon.kill()
    seconds = cut_over(follower, "--keyspace=kube")
    report(f"{SOURCE_MEGABYTES} MB: verified in {copy_seconds:.0f} s, cutover {seconds:.1f} s, {peak_lag(follower)}")
    assert count_keys(ports[0]) == count_keys(ETCD) > SOURCE_MEGABYTES * 100
    etcd.kill()
    shutil.rmtree(work / "etcd")
    api = ApiServer(daemons, work, ",".join(ports))
    assert api.objects() == before
    update(api, before, "load-0-1")

    # The manual's way back.
    before = api.objects()
    api.daemon.kill()
    keys = count_keys(ports[0])
    run(QUORATE, "--endpoints", cluster.endpoints[0], "--keyspace=kube", "snapshot", "save", work / "backup.db")
    report(f"another keyspace took {neighbour.stop()}")
    tool = shutil.which("etcdutl") or "etcdctl"
    run(tool, "snapshot", "restore", work / "backup.db", "--data-dir", work / "etcd-again")
    start_etcd(daemons, work / "etcd-again")
    assert count_keys(ETCD) == keys
    api = ApiServer(daemons, work, ETCD)
    assert api.objects() == before
    update(api, before, "load-0-1")


def test_lag_under_a_write_benchmark(etcd, daemons, work, report):
    Cluster(daemons, work)
    follower = daemons.start("migrate", *MIGRATE)
    wait_for("the verification", lambda: "Verified all" in follower.output())
    # The benchmark writes for a minute and deletes its keys in one revision. It fails if etcd misses its own target, or
    # gives up waiting for that delete.
    benchmark = run(QUORATE, "--endpoints", ETCD, "--command-timeout=60s", "check", "perf", "--load=l", check=False)
    throughput = re.search(r"\d+ writes/s", benchmark.stdout)
    assert throughput, benchmark
    # etcd answers nothing while it deletes, and a cutover does not wait out an outage.
    wait_while_replaying(follower, lambda: follower.output().count("Verified all 0 keys") > 1)
    seconds = cut_over(follower)
    report(f"{throughput[0]}: cutover {seconds:.1f} s, {peak_lag(follower)}")
