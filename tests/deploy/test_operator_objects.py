"""Runs the operator with its own rights against Kubernetes' API server and controllers. No pod ever starts."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import QUORATE, kubernetes
from harness.image import IMAGE
from harness.kubernetes import Kubernetes
from harness.network import Network
from harness.operator import CHART, IMAGE_VALUES, NAME, Resources
from harness.process import Daemons, wait_for
from harness.sandbox import Sandbox

CLUSTER = "quoratecluster/db"
SINGLE = {"image": IMAGE, "members": 1}
RESTORED = {**SINGLE, "encryption": {"enabled": False}, "restore": {"url": "file:///backup"}}
ARCHIVE = {
    "volumes": [{"name": "backup", "persistentVolumeClaim": {"claimName": "backup"}}],
    "volumeMounts": [{"name": "backup", "mountPath": "/backup"}],
}
OWNED = (
    *("statefulset/db", "service/db", "service/db-peers", "service/db-keyspaces", "configmap/db-state"),
    *("pdb/db", "secret/db-admin", "secret/db-member"),
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.tools(apt=["openssl"], conda=[*kubernetes.CONDA, "kubernetes-helm=4.2.0"]),
    pytest.mark.usefixtures("helm_home"),
]


@pytest.fixture
def resources(work: Path, network: Network, daemons: Daemons) -> Iterator[Resources]:
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work, has_node=False)
        cluster.start_controllers()
        machine.run("helm", "install", NAME, CHART, *IMAGE_VALUES)
        environment = {"KUBECONFIG": str(cluster.kubeconfig_of(NAME)), "TMPDIR": "/var/tmp"}
        machine.start(NAME, QUORATE.with_name(NAME), "--identity=node", "--namespaces=default", env=environment)
        yield Resources(cluster)
        print(cluster.kubectl("get", "quorate", "--output=wide"))


def mark_formed(resources: Resources) -> None:
    """Writes what the operator would record once the members serve."""
    # This is the last status that the operator writes, so it does not overwrite the next one.
    resources.wait_progress(CLUSTER, "no nodes available", timeout=120)
    status = json.dumps({"status": {"clusterId": "1"}})
    resources.cluster.kubectl("patch", CLUSTER, "--subresource=status", "--type=merge", "--patch", status)
    wait_for("the operator to notice", lambda: initial_state(resources) == "existing")


def initial_state(resources: Resources) -> str:
    return str(resources.cluster.get("configmap/db-state")["data"]["initial-cluster-state"])


@pytest.mark.parametrize(("spec", "workload"), [(SINGLE, "StatefulSet db"), (RESTORED, "Job db-restore")])
def test_the_status_says_why_a_pod_is_refused(resources: Resources, spec: dict[str, object], workload: str) -> None:
    pod = {**ARCHIVE, "volumes": [{"name": "backup", "hostPath": {"path": "/backup"}}]}
    resources.apply("QuorateCluster", "db", {**spec, "pod": pod})
    resources.wait_progress(CLUSTER, f"PodRefused: {workload} cannot create a pod", timeout=120)
    assert "violates PodSecurity" in resources.conditions(CLUSTER)["Progressing"]["message"]


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_a_new_resource_takes_over_an_orphaned_cluster(resources: Resources, policy: str) -> None:
    cluster = resources.cluster
    spec = {**SINGLE, "deletionPolicy": policy}
    resources.apply("QuorateCluster", "db", spec)
    mark_formed(resources)
    kept = {name: cluster.get(name)["metadata"]["uid"] for name in (*OWNED, "pod/db-0", "pvc/data-db-0")}

    cluster.kubectl("delete", CLUSTER, "--cascade=orphan")
    resources.apply("QuorateCluster", "db", spec)
    resources.wait_progress(CLUSTER, "waiting for db-0", timeout=120)
    assert {name: cluster.get(name)["metadata"]["uid"] for name in kept} == kept
    owners = {name: [owner["uid"] for owner in cluster.get(name)["metadata"]["ownerReferences"]] for name in OWNED}
    assert owners == dict.fromkeys(OWNED, [cluster.get(CLUSTER)["metadata"]["uid"]])
    assert initial_state(resources) == "existing"


def test_a_manifest_with_its_restore_can_be_applied_again(resources: Resources) -> None:
    cluster = resources.cluster
    spec = {**RESTORED, "pod": ARCHIVE}
    resources.apply("QuorateCluster", "db", spec)
    wait_for("the claim", lambda: cluster.succeeds("get", "pvc/data-db-0"), timeout=120)
    # In place of a Job that succeeds.
    uid = cluster.get(CLUSTER)["metadata"]["uid"]
    cluster.kubectl("annotate", "--overwrite", "pvc/data-db-0", f"quorate.io/restore={uid}")
    mark_formed(resources)
    wait_for("the record", lambda: "restored-from" in json.dumps(cluster.get("pvc/data-db-0")))
    claim = cluster.get("pvc/data-db-0")["metadata"]["uid"]

    cluster.kubectl("delete", CLUSTER, "--cascade=foreground")
    resources.apply("QuorateCluster", "db", {**spec, "restore": {"url": "file:///backup/other"}})
    resources.wait_progress(CLUSTER, "remove spec.restore to use them", timeout=120)
    resources.apply("QuorateCluster", "db", spec)
    resources.wait_progress(CLUSTER, "waiting for db-0", timeout=120)
    assert cluster.get("pvc/data-db-0")["metadata"]["uid"] == claim
    assert cluster.get("events", "--field-selector=reason=RestoreSkipped")["items"]
