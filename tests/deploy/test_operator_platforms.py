"""Runs the operator under OpenShift's rules, with the manual's optional fields, for Kamaji, and into a deletion."""

import copy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness import kubernetes
from harness.image import IMAGE
from harness.kubernetes import Kubernetes
from harness.manual import examples
from harness.network import Network
from harness.openshift import ASSIGNED_ID, imitate_openshift
from harness.operator import CHART, IMAGE_VALUES, Operator, Tenant
from harness.process import Daemons, run, wait_for
from harness.sandbox import Sandbox

CLUSTER = "quoratecluster/db"
SINGLE = {"image": IMAGE, "members": 1}

pytestmark = [
    pytest.mark.slow,
    pytest.mark.tools(apt=kubernetes.APT, conda=[*kubernetes.CONDA, "kubernetes-helm=4.2.0"]),
    pytest.mark.usefixtures("helm_home"),
]


@pytest.fixture
def cluster(work: Path, network: Network, daemons: Daemons) -> Iterator[Kubernetes]:
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work)
        cluster.add_volumes(2)
        yield cluster
        cluster.print_state()


def from_manual(heading: str) -> Any:
    return yaml.safe_load(examples("guides/KUBERNETES.md", heading, "yaml")[0])["spec"]


def test_optional_fields_under_the_rules_of_openshift(cluster: Kubernetes, work: Path) -> None:
    imitate_openshift(cluster)
    operator = Operator(cluster, work)
    operator.apply("QuorateCluster", "db", {**SINGLE, "backup": {"url": "file:///tmp"}})
    operator.wait_progress(CLUSTER, "not on a persistent volume")

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create("v1", "PersistentVolumeClaim", "db-backup", claim)
    spec = (
        SINGLE
        | from_manual("Back up to a volume")
        | from_manual("Limit who may connect")
        | from_manual("Read the status")
    )
    terms = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "databases", "operator": "Exists"}]}]}
    spec["pod"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    operator.apply("QuorateCluster", "db", spec)
    operator.wait_progress(CLUSTER, "node affinity")
    cluster.kubectl("label", "node/node", "databases=yes")
    operator.apply("Keyspace", "orders", {"cluster": "db"})
    revision = operator.client("orders-keyspace").json("put", "key", "value")["header"]["revision"]
    pod = cluster.get("pod/db-0")
    assert pod["spec"]["securityContext"]["runAsUser"] == ASSIGNED_ID

    assert "Prometheus Operator's CRDs" in operator.conditions(CLUSTER)["Degraded"]["message"]
    cluster.define("monitoring.coreos.com", "ServiceMonitor")
    operator.wait_settled(CLUSTER)
    monitor = cluster.get("servicemonitor/db")
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    assert monitor["spec"]["selector"]["matchLabels"] == cluster.get("service/db-peers")["metadata"]["labels"]
    clients, peers, _ = cluster.get("networkpolicy/db")["spec"]["ingress"]
    for running in cluster.get("pods")["items"]:
        selectors = [peer["podSelector"]["matchLabels"] for peer in clients["from"] if "podSelector" in peer]
        assert any(selector.items() <= running["metadata"]["labels"].items() for selector in selectors)
    assert clients["from"][-1:] == spec["networkPolicy"]["clients"]
    assert len(peers["from"]) == 1

    wait_for("the archive", lambda: cluster.archived("db-0", "file:///backup").get("orders", 0) >= revision, 180)
    operator.apply("Keyspace", "copy", {"cluster": "db", "restore": {"keyspace": "orders"}})
    assert operator.client("copy-keyspace").revisions("key") == {"key": revision}

    # What kube-dns reads.
    address = cluster.get("service/db")["spec"]["clusterIP"]
    names = [{"hostname": name, "ip": address} for name in ("copy", "orders")]
    wait_for("the names", lambda: cluster.get("endpoints/db-keyspaces")["subsets"][0]["addresses"] == names)

    operator.patch(CLUSTER, {"networkPolicy": None, "serviceMonitor": {"enabled": False}})
    operator.wait_settled(CLUSTER)
    assert not cluster.get("networkpolicies,servicemonitors")["items"]
    assert cluster.ready_pods() == {pod["metadata"]["uid"]}


def test_the_recipe_for_kamaji(cluster: Kubernetes, work: Path) -> None:
    keyspace, data_store = examples("guides/CONTROL-PLANES.md", "Kamaji", "yaml")
    operator = Operator(cluster, work)
    operator.apply("QuorateCluster", "db", SINGLE)
    operator.apply("Keyspace", "other", {"cluster": "db"})
    cluster.kubectl("apply", "--filename=-", stdin=keyspace)
    operator.wait_settled("keyspace/shop")
    store = yaml.safe_load(data_store)["spec"]

    def files(part: str) -> list[Path]:
        references = [store["tlsConfig"][part][key]["secretReference"] for key in ("certificate", "privateKey")]
        return [operator.save(reference["name"]) / reference["keyPath"] for reference in references]

    kamaji = operator.client("shop-keyspace")
    kamaji.endpoints = f"https://{store['endpoints'][0]}"
    kamaji.ca, ca_key = files("certificateAuthority")
    kamaji.certificate, kamaji.key = files("clientCertificate")
    user = "default_shop"
    kamaji.json("user", "add", user, "--no-password")
    kamaji.json("role", "add", user)
    kamaji.json("role", "grant-permission", user, "readwrite", f"/{user}/", "--prefix")
    kamaji.json("user", "grant-role", user, user)
    login = copy.copy(kamaji)
    login.certificate = work / "server.crt"
    login.key = work / "server.key"
    run(
        *("openssl", "req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/O=system:masters/CN={user}", "-days", 3652),
        *("-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=clientAuth,serverAuth,codeSigning"),
        *("-CA", kamaji.ca, "-CAkey", ca_key, "-out", login.certificate, "-keyout", login.key),
    )
    tenant = Tenant(cluster, login, work, f"--etcd-prefix=/{user}", "--etcd-compaction-interval=0")
    assert tenant.succeeds("create", "namespace", "before")
    for secret in ("db-admin", "other-keyspace"):
        login.endpoints = operator.client(secret).endpoints
        assert "refused the TLS connection" in login.attempt("get", "key").stderr

    # Make the CA due for renewal.
    short = work / "short.crt"
    run("openssl", "x509", "-in", kamaji.ca, "-key", ca_key, "-days", 100, "-out", short)
    cluster.kubectl("patch", "secret/shop-ca", "--patch", yaml.dump({"stringData": {"tls.crt": short.read_text()}}))
    old_bundle = kamaji.ca.read_text()
    wait_for("the renewal", lambda: files("certificateAuthority")[0].read_text() != old_bundle)
    run("openssl", "x509", "-in", kamaji.ca, "-checkend", 3000 * 86400)
    cluster.kubectl("delete", "pod/db-0")
    wait_for("the tenant to reconnect", lambda: tenant.succeeds("create", "namespace", "after"), timeout=300)

    cluster.kubectl("delete", "secret/shop-ca")
    operator.wait_progress("keyspace/shop", "SecretMissing")
    assert tenant.succeeds("get", "namespace", "before", "after")


def test_a_namespace_is_deleted_together_with_its_operator(cluster: Kubernetes) -> None:
    inside = "--namespace=team"
    cluster.machine.run("helm", "install", "ops", CHART, *IMAGE_VALUES, inside, "--create-namespace", "--wait")
    for kind, spec in [("QuorateCluster", SINGLE), ("Keyspace", {"cluster": "db"})]:
        cluster.create("quorate.io/v1alpha1", kind, "db", {**spec, "deletionPolicy": "Delete"}, inside)
    cluster.kubectl("wait", "--for=condition=Ready", "keyspace/db", inside, "--timeout=5m")
    assert all(resource["metadata"]["finalizers"] for resource in cluster.get("quorate", inside)["items"])
    cluster.kubectl("delete", "namespace/team", "--timeout=3m")
