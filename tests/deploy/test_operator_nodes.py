"""Runs the operator and the chart on four real nodes with local volumes and no zone labels, with every feature on."""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import DEPLOY, QUORATE, kubernetes
from harness.image import IMAGE
from harness.kubernetes import MEMBER_PODS, Kubernetes
from harness.network import Network
from harness.object_stores import MINIO
from harness.operator import IMAGE_VALUES, Client, Operator, Writer, save_secret
from harness.process import Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

CLUSTER = "quoratecluster/db"
LOCAL_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local"},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
}

pytestmark = [
    pytest.mark.slow,
    pytest.mark.tools(apt=kubernetes.APT, conda=[*kubernetes.CONDA, MINIO, "kubernetes-helm=4.2.0"]),
    pytest.mark.usefixtures("helm_home"),
]


@pytest.fixture
def machines(network: Network, daemons: Daemons) -> Iterator[dict[str, Sandbox]]:
    with ExitStack() as stack:
        names = ("control", "one", "two", "three")
        yield {name: stack.enter_context(Sandbox(network.add_host(name), daemons)) for name in names}


@pytest.fixture
def cluster(machines: dict[str, Sandbox], work: Path) -> Iterator[Kubernetes]:
    cluster = Kubernetes(machines["control"], work, zone=None)
    yield cluster
    cluster.print_state()


def add_workers(cluster: Kubernetes, machines: dict[str, Sandbox]) -> None:
    cluster.kubectl("create", "--filename=-", stdin=json.dumps(LOCAL_CLASS))
    for worker in list(machines.values())[1:]:
        cluster.add_node(worker)
        # Enough for the scheduler to put every member here.
        cluster.add_volumes(3, worker, "local")


@pytest.fixture
def operator(cluster: Kubernetes, machines: dict[str, Sandbox], work: Path) -> Iterator[Operator]:
    operator = Operator(cluster, work)
    add_workers(cluster, machines)
    yield operator
    print(cluster.get(CLUSTER).get("status"))


def set_ca(cluster: Kubernetes, directory: Path) -> None:
    """Overwrites the Secret with a CA that has a new key, as cert-manager does."""
    run(QUORATE, "cert", "ca", "--dir", directory)
    files = (f"--cert={directory}/ca.crt", f"--key={directory}/ca.key")
    secret = cluster.kubectl("create", "secret", "tls", "issuer", *files, "--dry-run=client", "--output=json")
    cluster.kubectl("apply", "--filename=-", stdin=secret)


def nodes_of_members(cluster: Kubernetes) -> list[str]:
    return sorted(pod["spec"].get("nodeName", "") for pod in cluster.get("pods", MEMBER_PODS)["items"])


def volumes(cluster: Kubernetes) -> set[str]:
    return {claim["spec"].get("volumeName") for claim in cluster.get("pvc")["items"]}


def warnings(cluster: Kubernetes) -> str:
    return "; ".join(cluster.get(CLUSTER)["status"]["warnings"])


def test_drains_a_new_ca_and_a_dead_node_lose_nothing(
    protection: Protection, operator: Operator, machines: dict[str, Sandbox], work: Path
) -> None:
    cluster = operator.cluster
    cluster.give_access(protection)
    set_ca(cluster, work / "old-ca")
    short_toleration = {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "tolerationSeconds": 10}
    spec = {
        "image": IMAGE,
        "extraArgs": ["--election-timeout=5000"],
        "storage": {"storageClass": "local", "replaceUnreachableAfterMinutes": 1},
        "tls": {"caSecret": "issuer"},
        "backup": {"url": protection.url, "credentialsSecret": "store"},
        "pod": {
            "resources": {"requests": {"cpu": "50m"}},
            "tolerations": [{**short_toleration, "operator": "Exists"}],
            "volumes": [{"name": "extra", "secret": {"secretName": "master"}}],
            "volumeMounts": [{"name": "extra", "mountPath": "/extra"}],
        },
    }
    operator.apply("QuorateCluster", "db", spec)
    operator.apply("Keyspace", "orders", {"cluster": "db"})
    writer = Writer(operator.client("orders-keyspace"))
    operator.wait_settled(CLUSTER)
    assert nodes_of_members(cluster) == ["one", "three", "two"]
    assert not warnings(cluster)
    assert "Prune=false" in str(cluster.get("secret/db-encryption")["metadata"]["annotations"])

    # The writer keeps the old CA's files throughout the drains.
    set_ca(cluster, work / "new-ca")
    wait_for("the warning", lambda: "the CA has a new key" in warnings(cluster))
    original = volumes(cluster)
    for node, cordoned_seconds in [("one", 70), ("two", 0), ("three", 0)]:
        cluster.kubectl("drain", node, "--delete-emptydir-data", "--timeout=5m")
        time.sleep(cordoned_seconds)
        writer.assert_nothing_lost()
        cluster.kubectl("uncordon", node)
    wait_for("the pods", lambda: len(cluster.ready_pods()) == 3, timeout=300)
    operator.wait_settled(CLUSTER)
    assert volumes(cluster) == original

    assert operator.client("orders-keyspace").ca.read_text().count("BEGIN") == 2
    operator.patch(CLUSTER, {"tls": {"caOverlapMinutes": 1}})
    new_ca = work / "new-ca/ca.crt"

    def has_only_the_new_ca() -> bool:
        writer.assert_nothing_lost()
        return operator.client("orders-keyspace").ca.read_text() == new_ca.read_text()

    wait_for("the old CA to go", has_only_the_new_ca, timeout=300)
    print(f"{writer.failures} writes failed while all nodes ran")

    machines["two"].close()
    wait_for("a pod on another node", lambda: "two" not in nodes_of_members(cluster), timeout=400)
    wait_for("the pods", lambda: len(cluster.ready_pods()) == 3, timeout=300)
    operator.wait_settled(CLUSTER)
    assert len(volumes(cluster) - original) == 1
    assert "has a majority of the members" in warnings(cluster)
    writer.assert_nothing_lost()
    writer.stop()
    print(f"{len(writer.acknowledged)} writes were acknowledged and {writer.failures} failed")


def test_the_chart_survives_drains_and_a_dead_node(
    protection: Protection, cluster: Kubernetes, machines: dict[str, Sandbox], work: Path
) -> None:
    add_workers(cluster, machines)
    cluster.give_access(protection)
    cluster.reach_services()
    values = [
        "persistence.storageClass=local,resources.requests.cpu=50m,extraArgs={--election-timeout=5000}",
        f"backup.url={protection.url},backup.credentialsSecret=store,encryption.keySecret=master",
    ]
    install = ("helm", "install", "quorate", DEPLOY / "helm/quorate", *IMAGE_VALUES, "--wait")
    cluster.machine.run(*install, f"--set={','.join(values)}", timeout=600)
    assert nodes_of_members(cluster) == ["one", "three", "two"]
    files = save_secret(cluster, "quorate-client", work)
    (files / "endpoints").write_text("https://quorate.default.svc.cluster.local:2379")
    writer = Writer(Client(cluster, files))
    writer.client.json("keyspace", "create", "orders")

    def states() -> list[str]:
        return [keyspace["state"] for keyspace in writer.client.json("keyspace", "list")["keyspaces"]]

    for node in ("one", "two", "three"):
        cluster.kubectl("drain", node, "--delete-emptydir-data", "--timeout=5m")
        writer.assert_nothing_lost()
        assert states() == ["degraded"] * 2
        cluster.kubectl("uncordon", node)
    wait_for("the pods", lambda: len(cluster.ready_pods()) == 3, timeout=300)

    [lost] = cluster.get("pods", MEMBER_PODS, "--field-selector=spec.nodeName=two")["items"]
    machines["two"].close()
    cluster.kubectl("delete", "node/two", f"pvc/data-{lost['metadata']['name']}")
    wait_for("a pod on another node", lambda: len(cluster.ready_pods() - {lost["metadata"]["uid"]}) == 3, timeout=400)
    wait_for("the keyspaces", lambda: states() == ["healthy"] * 2)
    writer.assert_nothing_lost()
    writer.stop()
    print(f"{len(writer.acknowledged)} writes were acknowledged and {writer.failures} failed")
