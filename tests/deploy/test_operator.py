"""Lints the operator's chart, and runs its resources on a real Kubernetes node."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness import ROOT, kubernetes
from harness.image import IMAGE
from harness.kubernetes import MEMBER_PODS, Kubernetes
from harness.network import Network
from harness.object_stores import MINIO
from harness.operator import CHART, IMAGE_VALUES, Client, Operator, Tenant, Writer
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

CLUSTER = "quoratecluster/db"
NEXT_IMAGE = "localhost/quorate:next"
# Five members share one small, busy node.
SMALL = {
    "image": IMAGE,
    "pod": {"resources": {"requests": {"cpu": "50m"}}},
    "extraArgs": ["--election-timeout=5000"],
}
ORDERS = {
    "cluster": "db",
    "quota": "1Gi",
    "roles": [{"name": "writer", "permissions": [{"access": "readwrite", "prefix": Writer.PREFIX}]}],
    "users": [{"name": "app", "roles": ["writer"], "secretName": "orders-app"}],
}

pytestmark = [pytest.mark.tools(conda=["kubernetes-helm=4.2.0"]), pytest.mark.usefixtures("helm_home")]
on_kubernetes = pytest.mark.tools(apt=kubernetes.APT, conda=[*kubernetes.CONDA, MINIO])


def render(*args: Arg) -> list[Any]:
    return [it for it in yaml.safe_load_all(run("helm", "template", "ops", CHART, *IMAGE_VALUES, *args).stdout) if it]


def test_lint() -> None:
    run("helm", "lint", "--strict", CHART, *IMAGE_VALUES)


def test_the_operator_has_rights_only_in_its_namespaces_and_cannot_list_secrets() -> None:
    resources = render("--set=namespaces={a,b}")
    assert not [it for it in resources if it["kind"].startswith("Cluster")]
    rules = [(it["metadata"]["namespace"], rule) for it in resources if it["kind"] == "Role" for rule in it["rules"]]
    on_secrets = {namespace: rule["verbs"] for namespace, rule in rules if "secrets" in rule["resources"]}
    assert sorted(on_secrets) == ["a", "b"]
    assert not {"list", "watch", "*"} & set(on_secrets["a"])

    assert [it["kind"] for it in render("--set=allNamespaces=true")].count("ClusterRole") == 1
    both = run("helm", "template", CHART, *IMAGE_VALUES, "--set=allNamespaces=true,namespaces={a}", check=False)
    assert "set only one" in both.stderr


@pytest.fixture
def operator(work: Path, network: Network, daemons: Daemons) -> Iterator[Operator]:
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work)
        yield Operator(cluster, work)
        print(cluster.kubectl("get", "quorate", "--output=wide"))
        cluster.print_state()


def voters(admin: Client) -> dict[str, int]:
    return {it["name"]: it["ID"] for it in admin.json("member", "list")["members"] if not it.get("isLearner")}


def upgrade_with_one_member_down(operator: Operator) -> None:
    cluster = operator.cluster
    cluster.tag_image(NEXT_IMAGE)
    disk = cluster.detach_volume("db-0")
    running = cluster.ready_pods()
    operator.patch(CLUSTER, {"image": NEXT_IMAGE})
    operator.wait_progress(CLUSTER, "waiting for db-0")
    wait_for("the problem", lambda: operator.conditions(CLUSTER)["Degraded"]["status"] == "True")
    deadline = time.monotonic() + 10
    while time.monotonic() < deadline:
        assert cluster.ready_pods() == running
    cluster.attach_volume(disk)
    operator.wait_settled(CLUSTER)
    assert {pod["spec"]["containers"][0]["image"] for pod in cluster.get("pods", MEMBER_PODS)["items"]} == {NEXT_IMAGE}


def destroy(cluster: Kubernetes, disk: str) -> None:
    cluster.kubectl("delete", f"pv/{disk}", "--wait=false")
    cluster.kubectl("patch", f"pv/{disk}", "--type=merge", '--patch={"metadata": {"finalizers": null}}')


def lose_a_volume(operator: Operator, admin: Client) -> None:
    cluster, before = operator.cluster, voters(admin)
    destroy(cluster, cluster.detach_volume("db-1"))
    wait_for("a new pod", lambda: len(cluster.ready_pods()) == 3, timeout=300)
    operator.wait_settled(CLUSTER)
    assert [name for name, member in voters(admin).items() if member != before[name]] == ["db-1"]


def scale(operator: Operator, admin: Client, members: int) -> None:
    operator.patch(CLUSTER, {"members": members})
    operator.wait_settled(CLUSTER)
    pods = [f"db-{ordinal}" for ordinal in range(members)]
    assert sorted(voters(admin)) == pods
    assert operator.cluster.claims() == [f"data-{pod}" for pod in pods]


@on_kubernetes
@pytest.mark.slow
def test_a_year_in_the_life_of_a_cluster(protection: Protection, operator: Operator, work: Path) -> None:
    cluster = operator.cluster
    cluster.give_access(protection)
    cluster.add_volumes(9)
    spec = {
        **SMALL,
        "backup": {"url": protection.url, "credentialsSecret": "store"},
        "encryption": {"keySecret": "master"},
    }
    operator.apply("QuorateCluster", "db", spec)
    operator.wait_settled(CLUSTER)
    admin = operator.client("db-admin")
    assert admin.json("auth", "status")["enabled"]
    protection.assert_in_use()

    operator.apply("Keyspace", "orders", ORDERS)
    operator.apply("Keyspace", "tenant", {"cluster": "db"})
    app = operator.client("orders-app")
    assert "permission denied" in app.attempt("put", "/elsewhere", "value").stderr
    writer = Writer(app)
    tenant = Tenant(cluster, operator.client("tenant-keyspace"), work)
    assert tenant.succeeds("create", "namespace", "before")

    with operator.killed_every_few_seconds():
        upgrade_with_one_member_down(operator)
        writer.assert_nothing_lost()
        lose_a_volume(operator, admin)
        writer.assert_nothing_lost()
        for members in (5, 3):
            scale(operator, admin, members)
            writer.assert_nothing_lost()
    assert tenant.succeeds("create", "namespace", "after")
    print(f"{len(writer.acknowledged)} writes were acknowledged and {writer.failures} failed")

    revisions = {it["name"]: it["revision"] for it in admin.json("keyspace", "list")["keyspaces"][1:]}
    wait_for(
        "the archive", lambda: all(cluster.archived("db-0", protection.url)[it] >= revisions[it] for it in revisions)
    )
    last_archived = cluster.archived("db-0", protection.url)["orders"]
    operator.patch(CLUSTER, {"deletionPolicy": "Delete"})
    operator.wait_settled(CLUSTER)
    cluster.kubectl("delete", "quorate", "--all")
    writer.stop()
    tenant.process.kill()
    assert not cluster.claims()

    with operator.killed_every_few_seconds():
        operator.apply("QuorateCluster", "db", {**spec, "restore": {"url": protection.url}})
        operator.apply("Keyspace", "orders", ORDERS)
        operator.apply("Keyspace", "tenant", {"cluster": "db"})
        for resource in (CLUSTER, "keyspace/orders", "keyspace/tenant"):
            operator.wait_settled(resource)
    expected = {key: revision for key, revision in writer.acknowledged.items() if revision <= last_archived}
    assert expected.items() <= operator.client("orders-app").revisions(Writer.PREFIX).items()
    assert len(voters(operator.client("db-admin"))) == 3
    assert Tenant(cluster, operator.client("tenant-keyspace"), work).succeeds("get", "namespace", "before", "after")


@on_kubernetes
@pytest.mark.slow
def test_a_bad_upgrade_and_a_lost_quorum(operator: Operator) -> None:
    cluster = operator.cluster
    cluster.add_volumes(5)
    operator.apply("QuorateCluster", "db", SMALL)
    operator.apply("Keyspace", "orders", ORDERS)
    writer = Writer(operator.client("orders-app"))
    operator.wait_settled(CLUSTER)

    operator.patch(CLUSTER, {"extraArgs": ["--no-such-flag"]})
    operator.wait_progress(CLUSTER, "no-such-flag")
    assert len(cluster.ready_pods()) == 2
    operator.apply("QuorateCluster", "db", SMALL)
    operator.wait_settled(CLUSTER)
    writer.assert_nothing_lost()
    writer.stop()
    cluster.kubectl("exec", "db-0", "--", "quorate", "check", "restart")

    for disk in [cluster.detach_volume(pod) for pod in ("db-1", "db-2")]:
        destroy(cluster, disk)
    operator.wait_progress(CLUSTER, "cannot replace the volume")
    for resource in (CLUSTER, "keyspace/orders"):
        wait_for("the outage", lambda it=resource: operator.conditions(it)["Ready"]["status"] == "False")
    force = ["--force-new-cluster-on=db-0", "--force-new-cluster-bump-amount=1000000000"]
    operator.patch(CLUSTER, {"extraArgs": [*SMALL["extraArgs"], *force]})
    operator.wait_progress(CLUSTER, "keyspace orders has no quorum")
    cluster.kubectl("exec", "db-0", "--", "quorate", "keyspace", "recover", "--all", "--yes")
    operator.apply("QuorateCluster", "db", SMALL)
    for resource in (CLUSTER, "keyspace/orders"):
        operator.wait_settled(resource)
    assert writer.acknowledged.items() <= writer.client.revisions(Writer.PREFIX).items()


@on_kubernetes
@pytest.mark.slow
def test_a_request_in_the_spec_recovers_a_lost_quorum(operator: Operator) -> None:
    cluster = operator.cluster
    cluster.add_volumes(5)
    operator.apply("QuorateCluster", "db", SMALL)
    operator.apply("Keyspace", "orders", ORDERS)
    writer = Writer(operator.client("orders-app"))
    operator.wait_settled(CLUSTER)
    writer.assert_nothing_lost()
    writer.stop()
    for disk in [cluster.detach_volume(pod) for pod in ("db-1", "db-2")]:
        destroy(cluster, disk)
    wait_for("the outage", lambda: operator.conditions(CLUSTER)["Ready"]["status"] == "False")

    def recovery() -> Any:
        return cluster.get(CLUSTER)["status"].get("recovery", {})

    for dry_run, phase in [(True, "Planned"), (False, "Succeeded")]:
        operator.patch(CLUSTER, {"recover": {"id": "outage", "dryRun": dry_run}})
        wait_for("the outcome", lambda it=phase: recovery().get("phase") in (it, "Failed"), timeout=300)
        assert recovery()["phase"] == phase, recovery()
        assert any(line.startswith("orders: ") and "of db-0" in line for line in recovery()["details"]), recovery()
    for resource in (CLUSTER, "keyspace/orders"):
        operator.wait_settled(resource)
    assert writer.acknowledged.items() <= writer.client.revisions(Writer.PREFIX).items()
    assert len(voters(operator.client("db-admin"))) == 3


@on_kubernetes
@pytest.mark.slow
def test_keyspaces_certificates_and_deletion(protection: Protection, operator: Operator) -> None:
    cluster = operator.cluster
    cluster.give_access(protection)
    cluster.add_volumes(1)
    manual = "".join((ROOT / "docs" / page).read_text() for page in ("guides/KUBERNETES.md", "operations/RESTORE.md"))
    examples = [block.split("```")[0] for block in manual.split("```yaml\n") if block.startswith("apiVersion: quorate")]
    assert examples
    for example in examples:
        cluster.kubectl("apply", "--dry-run=server", "--filename=-", stdin=example)
    for bad, error in [({"members": 2}, "spec.members"), ({"backup": {"url": "/backup"}}, "spec.backup.url")]:
        with pytest.raises(AssertionError, match=error):
            operator.apply("QuorateCluster", "db", {**SMALL, **bad})

    # The keyspace may come first.
    spec = {**SMALL, "members": 1, "backup": {"url": protection.url, "credentialsSecret": "store"}}
    operator.apply("Keyspace", "orders", ORDERS)
    operator.apply("QuorateCluster", "db", spec)
    operator.wait_settled("keyspace/orders")
    app, admin = operator.client("orders-app"), operator.client("db-admin")
    first = {f"{Writer.PREFIX}a": app.json("put", f"{Writer.PREFIX}a", "1")["header"]["revision"]}
    second = app.json("put", f"{Writer.PREFIX}b", "2")["header"]["revision"]
    wait_for("the archive", lambda: cluster.archived("db-0", protection.url).get("orders", 0) >= second, timeout=180)

    point = {"keyspace": "orders", "toRevision": second - 1}
    operator.apply("Keyspace", "copy", {"cluster": "db", "restore": point, "deletionPolicy": "Delete"})
    assert operator.client("copy-keyspace").revisions(Writer.PREFIX) == first
    operator.apply("Keyspace", "absent", {"cluster": "db", "restore": {}})
    operator.wait_progress("keyspace/absent", "RestoreFailed")
    assert operator.conditions("keyspace/absent")["Ready"]["reason"] == "RestoreFailed"
    admin.json("keyspace", "update", "copy", "--protect")
    cluster.kubectl("delete", "keyspace/copy", "--wait=false")
    operator.wait_progress("keyspace/copy", "Protected")
    operator.patch("keyspace/copy", {"protect": False})
    cluster.kubectl("delete", "keyspace/copy", "keyspace/absent", "--ignore-not-found")
    assert admin.json("trash", "list")["deleted_keyspaces"] == []
    assert [it["name"] for it in admin.json("keyspace", "list")["keyspaces"]] == ["default", "orders"]

    # A new certificate reaches the members without a restart.
    pods = cluster.ready_pods()
    operator.patch(CLUSTER, {"tls": {"extraHosts": ["db.example.com"]}})
    address = cluster.get("service/db")["spec"]["clusterIP"]
    check = ("openssl", "s_client", "-connect", f"{address}:2379", "-CAfile", admin.ca)
    check += (
        "-cert",
        admin.certificate,
        "-key",
        admin.key,
        "-verify_return_error",
        "-verify_hostname",
        "db.example.com",
    )
    wait_for("the new certificate", lambda: cluster.machine.run(*check, check=False).returncode == 0, timeout=300)
    assert cluster.ready_pods() == pods

    # By default, deleting keeps the data, and the same resources bring it back.
    cluster.kubectl("delete", "quorate", "--all")
    wait_for("the pods to stop", lambda: not cluster.get("pods", MEMBER_PODS)["items"], timeout=300)
    operator.apply("QuorateCluster", "db", {**spec, "restore": {"url": protection.url}})
    operator.wait_progress(CLUSTER, "VolumesExist")
    operator.apply("QuorateCluster", "db", spec)
    operator.apply("Keyspace", "orders", ORDERS)
    operator.wait_settled("keyspace/orders")
    assert len(app.revisions(Writer.PREFIX)) == 2

    # The only copy of the data is not given up, but it is at risk.
    pods = cluster.ready_pods()
    cluster.kubectl("delete", "pvc/data-db-0", "--wait=false")
    operator.wait_progress(CLUSTER, "cannot replace the volume")
    assert "data-db-0 was deleted" in operator.conditions(CLUSTER)["Degraded"]["message"]
    assert cluster.ready_pods() == pods
