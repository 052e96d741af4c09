"""Installs the Kubernetes operator, and uses its resources as a platform team would."""

import base64
import json
import random
import subprocess
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness import DEPLOY, QUORATE
from harness.kubernetes import Kubernetes
from harness.process import Arg, wait_for

CHART = DEPLOY / "helm/quorate-operator"
IMAGE_VALUES = ("--set=image.repository=localhost/quorate", "--set=image.tag=latest")
NAME = "quorate-operator"


def save_secret(cluster: Kubernetes, secret: str, work: Path) -> Path:
    directory = work / secret
    directory.mkdir(exist_ok=True)
    for name, content in cluster.get(f"secret/{secret}")["data"].items():
        (directory / name).write_bytes(base64.b64decode(content))
    return directory


class Resources:
    """The operator's resources in the default namespace."""

    def __init__(self, cluster: Kubernetes) -> None:
        self.cluster = cluster

    def apply(self, kind: str, name: str, spec: Mapping[str, object]) -> None:
        resource = {"apiVersion": "quorate.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.cluster.kubectl("apply", "--filename=-", stdin=json.dumps(resource))

    def patch(self, resource: str, spec: Mapping[str, object]) -> None:
        self.cluster.kubectl("patch", resource, "--type=merge", "--patch", json.dumps({"spec": spec}))

    def conditions(self, resource: str) -> dict[str, Any]:
        """The conditions that describe the current spec, by type."""
        found = self.cluster.get(resource)
        conditions = found.get("status", {}).get("conditions", [])
        return {it["type"]: it for it in conditions if it["observedGeneration"] == found["metadata"]["generation"]}

    def wait_progress(self, resource: str, text: str, timeout: float = 300) -> None:
        """Waits until the reason or the message of `Progressing` contains `text`."""

        def says_it() -> bool:
            progress = self.conditions(resource).get("Progressing", {})
            return text in f"{progress.get('reason')}: {progress.get('message')}"

        wait_for(f"{resource} to report {text!r}", says_it, timeout)

    def wait_settled(self, resource: str) -> None:
        def is_settled() -> bool:
            reasons = {kind: condition["reason"] for kind, condition in self.conditions(resource).items()}
            return reasons == {"Ready": "Serving", "Degraded": "Healthy", "Progressing": "UpToDate"}

        wait_for(f"{resource} to settle", is_settled, timeout=600)


class Operator(Resources):
    """The chart's release in the default namespace."""

    def __init__(self, cluster: Kubernetes, work: Path) -> None:
        assert QUORATE.with_name(NAME).is_file(), f"the image needs {NAME} beside {QUORATE}"
        super().__init__(cluster)
        self._work = work
        cluster.reach_services()
        cluster.machine.run("helm", "install", NAME, CHART, *IMAGE_VALUES, "--wait", "--timeout=4m")

    def client(self, secret: str) -> "Client":
        """Waits for the Secret, and saves its files as a pod would mount them."""
        wait_for(f"Secret {secret}", lambda: self.cluster.succeeds("get", f"secret/{secret}"), timeout=300)
        return Client(self.cluster, self.save(secret))

    def save(self, secret: str) -> Path:
        """Returns a directory with the Secret's files."""
        return save_secret(self.cluster, secret, self._work)

    @contextmanager
    def killed_every_few_seconds(self) -> Iterator[None]:
        """Runs the operator on the node with its pod's rights, because the kubelet would delay each restart."""
        cluster = self.cluster
        cluster.kubectl("scale", f"deployment/{NAME}", "--replicas=0")
        environment = {"KUBECONFIG": str(cluster.kubeconfig_of(NAME)), "TMPDIR": "/var/tmp"}
        command: list[Arg] = [QUORATE.with_name(NAME), "--identity=node", "--namespaces=default"]
        stop = threading.Event()

        def run_and_kill() -> None:
            lifetimes = random.Random(1)
            while not stop.is_set():
                process = cluster.machine.start(NAME, *command, env=environment)
                stop.wait(lifetimes.choice([0.1, 0.2, 0.4, 0.8, 3, 6]) * lifetimes.uniform(1, 2))
                process.kill()

        thread = threading.Thread(target=run_and_kill)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
            cluster.kubectl("scale", f"deployment/{NAME}", "--replicas=1")


class Client:
    """Knows nothing but the content of one Secret."""

    def __init__(self, cluster: Kubernetes, directory: Path) -> None:
        self._machine = cluster.machine
        self.endpoints = (directory / "endpoints").read_text()
        self.ca, self.certificate, self.key = (directory / name for name in ("ca.crt", "tls.crt", "tls.key"))

    def attempt(self, *args: Arg) -> subprocess.CompletedProcess[str]:
        login: list[Arg] = ["--cacert", self.ca, "--cert", self.certificate, "--key", self.key]
        timeouts = ("--dial-timeout=20s", "--command-timeout=30s")
        return self._machine.run(QUORATE, "--endpoints", self.endpoints, *login, *timeouts, *args, check=False)

    def json(self, *args: Arg) -> Any:
        result = self.attempt(*args, "--write-out=json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def revisions(self, prefix: str) -> dict[str, int]:
        """The revision at which each key with the prefix was last written."""
        found = self.json("get", "--prefix", prefix).get("kvs", [])
        return {base64.b64decode(entry["key"]).decode(): entry["mod_revision"] for entry in found}


class Writer:
    """Writes new keys until it is stopped, and remembers the revision of each acknowledged write."""

    PREFIX = "/writer/"

    def __init__(self, client: Client) -> None:
        self.client = client
        self.acknowledged: dict[str, int] = {}
        self.failures = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def assert_nothing_lost(self) -> None:
        """Also checks that writing still works."""
        before = len(self.acknowledged)
        wait_for("another write", lambda: len(self.acknowledged) > before)
        acknowledged = self.acknowledged.copy()
        assert acknowledged.items() <= self.client.revisions(self.PREFIX).items()

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def _write(self) -> None:
        while not self._stop.wait(0.5):
            key = f"{self.PREFIX}{len(self.acknowledged) + self.failures}"
            result = self.client.attempt("put", key, "value", "--write-out=json")
            if result.returncode == 0:
                self.acknowledged[key] = json.loads(result.stdout)["header"]["revision"]
            else:
                self.failures += 1


class Tenant:
    """A second kube-apiserver, whose store is a keyspace."""

    def __init__(self, cluster: Kubernetes, store: Client, work: Path, *flags: str) -> None:
        self.cluster = cluster
        self.login = ("--server=https://127.0.0.1:7443", "--insecure-skip-tls-verify", "--token=admin")
        key = work / "service-accounts.key"
        self.process = cluster.machine.start(
            "tenant",
            *("kube-apiserver", "--secure-port=7443", "--cert-dir", work / "tenant"),
            *("--etcd-servers", store.endpoints, "--etcd-cafile", store.ca),
            *("--etcd-certfile", store.certificate, "--etcd-keyfile", store.key),
            *(f"--advertise-address={cluster.machine.host.address}", "--service-cluster-ip-range=10.80.0.0/24"),
            *("--token-auth-file", work / "tokens.csv", "--service-account-issuer=https://tenant.example"),
            *("--service-account-key-file", key, "--service-account-signing-key-file", key),
            *flags,
        )
        wait_for("the tenant", lambda: self.succeeds("get", "--raw=/readyz"), timeout=300)

    def succeeds(self, *args: Arg) -> bool:
        return (
            self.cluster.machine.run("kubectl", "--kubeconfig=/dev/null", *self.login, *args, check=False).returncode
            == 0
        )
