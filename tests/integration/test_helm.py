"""Lints deploy/helm, and installs it on a real Kubernetes node."""

import json
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness import DEPLOY, QUORATE, kubernetes
from harness.kubernetes import Kubernetes
from harness.network import Network
from harness.object_stores import MINIO
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

CHART = DEPLOY / "helm/quorate"
IMAGE_VALUES = ("--set=image.repository=localhost/quorate", "--set=image.tag=latest")
CERT_MANAGER = ("--set=tls.source=cert-manager", "--set=tls.issuerRef.name=private-ca")
TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=60s")
MEMBER_PODS = "--selector=app.kubernetes.io/component=member"

pytestmark = pytest.mark.tools(conda=["kubernetes-helm=4.2.0"])
on_kubernetes = pytest.mark.tools(apt=[*kubernetes.APT, "curl"], conda=kubernetes.CONDA)


@pytest.fixture(autouse=True)
def _helm_home(work: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(work))
    monkeypatch.setenv("KUBECONFIG", str(work / "kubeconfig"))


def render(*args: Arg) -> dict[str, Any]:
    """The chart's resources by `kind/name`."""
    documents = yaml.safe_load_all(run("helm", "template", "quorate", CHART, *IMAGE_VALUES, *args).stdout)
    return {f"{document['kind']}/{document['metadata']['name']}": document for document in documents if document}


@pytest.mark.parametrize("values", [(), ("--set=tls.source=existing,serviceMonitor.enabled=true",), CERT_MANAGER])
def test_lint(values: tuple[str, ...]) -> None:
    run("helm", "lint", "--strict", CHART, *IMAGE_VALUES, *values)


@pytest.mark.parametrize(
    ("release", "value", "error"),
    [
        ("quorate", "replicas=0", "replicas"),
        ("quorate", "replicas=4", "replicas"),
        ("quorate", "extraMembers=-1", "extraMembers"),
        ("quorate", "extraMembers=30", "at most 32 members"),
        ("quorate", "keyspaceDomain=*.example.com", "keyspaceDomain"),
        ("quorate", "keyspaceDomain=cluster.local", "choose a separate domain"),
        ("quorate", "replicaCount=5", "replicaCount"),
        ("quorate", "image.repository=", "image.repository is required"),
        ("quorate", "tls.source=cert-manager", "tls.issuerRef.name is required"),
        ("quorate", "tls.memberCommonName=root", "memberCommonName"),
        ("quorate", "autoCompactionRetention=hourly", "autoCompactionRetention"),
        ("quorate", "backup.url=file:///backup", "backup/url"),
        ("quorate", "backup.retention=7d", "backup/retention"),
        ("a.b", "replicas=3", "choose a release name"),
        ("a" * 45, "replicas=3", "choose a release name"),
    ],
)
def test_bad_values_are_rejected(release: str, value: str, error: str) -> None:
    result = run("helm", "template", release, CHART, *IMAGE_VALUES, "--set", value, check=False)
    assert result.returncode == 1 and error in result.stderr


def test_text_values_stay_text(work: Path) -> None:
    text = "a: \"b\" #c\n- {{ d }} 'e'"
    values = {"extraArgs": [f"--zone={text}"], "podAnnotations": {"note": text}, "priorityClassName": "123"}
    (work / "values.json").write_text(json.dumps(values))
    pod = render("--values", work / "values.json")["StatefulSet/quorate"]["spec"]["template"]
    assert pod["spec"]["containers"][0]["args"][-1] == f"--zone={text}"
    assert pod["metadata"]["annotations"] == {"note": text}
    assert pod["spec"]["priorityClassName"] == "123"


def test_backup_and_encryption_are_off_until_set() -> None:
    # A release from an older chart has neither section.
    for values in [(), ("--set=backup=null,encryption=null",)]:
        assert not re.search("backup|encryption|envFrom", str(render(*values)["StatefulSet/quorate"]))

    values = "backup.url=gs://b/p,backup.credentialsSecret=store,encryption.keySecret=master,serviceAccountName=writer"
    pod = render("--set", values, "--set=podLabels.identity=used")["StatefulSet/quorate"]["spec"]["template"]
    [container] = pod["spec"]["containers"]
    expected = ["--backup-url=gs://b/p", "--backup-retention=168h", "--encryption-key-file=/encryption/key"]
    assert container["args"][-3:] == expected
    assert container["envFrom"] == [{"secretRef": {"name": "store"}}]
    assert [volume["secret"]["secretName"] for volume in pod["spec"]["volumes"]] == ["quorate-member", "master"]
    assert (pod["spec"]["serviceAccountName"], pod["metadata"]["labels"]["identity"]) == ("writer", "used")


def test_extra_members_join_and_scale_down_but_add_no_voters() -> None:
    resources = render(*CERT_MANAGER, "--set=extraMembers=6,keyspaceDomain=db.example.com")
    pods = [f"quorate-{pod}" for pod in range(9)]
    members = resources["StatefulSet/quorate"]["spec"]
    [server] = members["template"]["spec"]["containers"]
    assert members["replicas"] == 9
    assert {"--cluster-size=3", "--keyspace-domain=db.example.com"} <= set(server["args"])
    [join] = [arg for arg in server["args"] if arg.startswith("--join=")]
    assert re.findall(r"//([^.]+)", join) == pods
    [hook] = resources["Job/quorate-scale-down"]["spec"]["template"]["spec"]["containers"]
    assert hook["args"][:4] == ["member", "scale-down", "9", f"--keep={','.join(pods)}"]
    deleted = {name for name in resources if name.startswith("PersistentVolumeClaim/")}
    assert deleted == {f"PersistentVolumeClaim/data-quorate-{pod}" for pod in range(9, 32)}
    assert "*.db.example.com" in resources["Certificate/quorate-member"]["spec"]["dnsNames"]

    # A release from an older chart has neither value.
    assert render(*CERT_MANAGER, "--set=extraMembers=null,keyspaceDomain=null") == render(*CERT_MANAGER)


def test_an_empty_list_of_clients_allows_only_the_release() -> None:
    policy = render("--set-json=networkPolicy.clients=[]")["NetworkPolicy/quorate"]
    [rule] = [rule for rule in policy["spec"]["ingress"] if {"port": 2379} in rule["ports"]]
    assert [peer["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] for peer in rule["from"]] == ["quorate"]


def test_service_monitor_selects_the_service_with_the_metrics_port() -> None:
    resources = render("--set=serviceMonitor.enabled=true")
    monitor = resources["ServiceMonitor/quorate"]["spec"]
    services = [resource for resource in resources.values() if resource["kind"] == "Service"]
    [selected] = [s for s in services if monitor["selector"]["matchLabels"].items() <= s["metadata"]["labels"].items()]
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in selected["spec"]["ports"]]


def test_cert_manager_fills_the_secrets_that_pods_mount() -> None:
    resources = render(*CERT_MANAGER)
    assert not [name for name in resources if name.startswith("Secret/")]
    for certificate, workload in [("member", "StatefulSet/quorate"), ("client", "Job/quorate-scale-down")]:
        [volume] = resources[workload]["spec"]["template"]["spec"]["volumes"]
        assert volume["secret"]["secretName"] == resources[f"Certificate/quorate-{certificate}"]["spec"]["secretName"]


class Release:
    """The release `quorate` in the default namespace."""

    def __init__(self, cluster: Kubernetes) -> None:
        self.cluster = cluster

    def helm(self, *args: Arg) -> None:
        self.cluster.machine.run("helm", *args, "--timeout=8m", timeout=1200)

    def deploy(self, *args: Arg) -> None:
        # Five members share one small, busy node.
        small = "--set=resources.requests.cpu=50m,extraArgs={--election-timeout=5000}"
        self.helm("upgrade", "--install", "quorate", CHART, *IMAGE_VALUES, small, *args)

    def wait_ready(self) -> None:
        self.cluster.kubectl("rollout", "status", "statefulset/quorate", "--timeout=8m")

    def cli(self, *args: Arg, pod: int = 0) -> str:
        return self.cluster.kubectl("exec", f"quorate-{pod}", "--", "quorate", *TIMEOUTS, *args)

    def members(self, size: int) -> dict[str, int]:
        """Member IDs by name. Checks that the first `size` pods are the only members, vote and have the data."""
        listed = json.loads(self.cli("member", "list", "-w", "json"))["members"]
        assert sorted(member["name"] for member in listed) == [f"quorate-{pod}" for pod in range(size)]
        assert not any(member.get("isLearner") for member in listed)
        for pod in range(size):
            assert self.cli("get", "greeting", pod=pod) == "greeting\nhello\n"
        return {member["name"]: member["ID"] for member in listed}

    def certificates(self) -> dict[str, dict[str, str]]:
        secrets = self.cluster.get("secrets", "--field-selector=type=kubernetes.io/tls")["items"]
        return {secret["metadata"]["name"]: secret["data"] for secret in secrets}

    def claims(self) -> list[str]:
        return sorted(claim["metadata"]["name"] for claim in self.cluster.get("pvc")["items"])

    def lose_volume(self, pod: int) -> None:
        self.cluster.kubectl("delete", f"pvc/data-quorate-{pod}", f"pod/quorate-{pod}")

    def waits_for(self, pod: str, other: str) -> bool:
        if not self.cluster.succeeds("logs", pod):
            return False
        return any("may hold data" in line and other in line for line in self.cluster.kubectl("logs", pod).splitlines())

    def wait_pod_ready(self, pod: int) -> None:
        ready = ("wait", "--for=condition=Ready", f"pod/quorate-{pod}")
        wait_for(f"quorate-{pod} to be ready", lambda: self.cluster.succeeds(*ready), timeout=300)


@pytest.fixture
def release(work: Path, network: Network, daemons: Daemons) -> Iterator[Release]:
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work)
        cluster.kubectl("label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")
        yield Release(cluster)
        print(cluster.kubectl("get", "pods,pvc,jobs,events"))
        print(machine.run("sh", "-c", "tail -n 25 /var/log/pods/*/*/*.log", check=False).stdout)


@on_kubernetes
@pytest.mark.slow
def test_install_scale_and_lose_a_volume(release: Release) -> None:
    cluster = release.cluster
    cluster.add_volumes(8)
    release.deploy()
    release.wait_ready()
    release.cli("put", "greeting", "hello")
    first, certificates = release.members(3), release.certificates()
    release.helm("test", "quorate")
    wait_for("the disruption budget", lambda: cluster.get("pdb/quorate")["status"]["disruptionsAllowed"] == 1)
    environment = cluster.machine.run("sh", "-c", "cat /proc/$(pgrep -f '^quorate server' | head -1)/environ").stdout
    assert f"QUORATE_ZONE={kubernetes.ZONE}" in environment.split("\0")

    release.deploy("--set=replicas=5")
    release.wait_ready()
    five = release.members(5)
    assert first.items() <= five.items()

    release.deploy("--set=replicas=3")
    release.wait_ready()
    assert release.members(3) == first
    assert release.claims() == [f"data-quorate-{pod}" for pod in range(3)]
    assert release.certificates() == certificates

    # Deleting a Secret renews its certificate under the same CA.
    cluster.kubectl("delete", "secret/quorate-client")
    release.deploy("--set=replicas=3")
    renewed = release.certificates()
    assert renewed.pop("quorate-client")["tls.crt"] != certificates.pop("quorate-client")["tls.crt"]
    assert renewed == certificates
    release.helm("test", "quorate")

    release.lose_volume(0)
    release.wait_pod_ready(0)
    assert [name for name, member in release.members(3).items() if member != first[name]] == ["quorate-0"]

    # A rollback scales like an upgrade, here onto ordinals that were removed before.
    release.helm("rollback", "quorate", 2)
    release.wait_ready()
    assert release.members(5)["quorate-4"] != five["quorate-4"]
    release.helm("rollback", "quorate", 1)
    release.wait_ready()
    release.members(3)
    assert len(release.claims()) == 3


@on_kubernetes
@pytest.mark.slow
def test_empty_pods_wait_for_an_unscheduled_pod_that_has_the_data(release: Release) -> None:
    cluster = release.cluster
    cluster.add_volumes(3)
    release.deploy("--set=replicas=1", "--wait")
    release.cli("put", "greeting", "hello")
    first = release.members(1)

    disk = cluster.get("pvc/data-quorate-0")["spec"]["volumeName"]
    cluster.kubectl("label", "node", cluster.machine.host.name, f"{disk}-")
    cluster.kubectl("delete", "pod/quorate-0")
    release.deploy("--set=replicas=3")
    for pod in ("quorate-1", "quorate-2"):
        wait_for(f"{pod} to wait for quorate-0", partial(release.waits_for, pod, "quorate-0"), timeout=300)
    assert cluster.get("pod/quorate-0")["status"]["phase"] == "Pending"

    # With no member to remove the others, scaling down fails and changes nothing.
    with pytest.raises(AssertionError, match="pre-upgrade hooks failed"):
        release.deploy("--set=replicas=1")
    assert cluster.get("statefulset/quorate")["spec"]["replicas"] == len(release.claims()) == 3

    cluster.kubectl("label", "node", cluster.machine.host.name, f"{disk}=attached")
    release.wait_ready()
    assert first.items() <= release.members(3).items()


@on_kubernetes
@pytest.mark.slow
def test_existing_secrets_and_stopping_every_pod(release: Release, work: Path) -> None:
    cluster, certs = release.cluster, work / "certs"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts=*.quorate-peers.default.svc.cluster.local,quorate")
    for name in ("member", "client"):
        files = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
        sources = [f"--from-file={key}={certs / file}" for key, file in files.items()]
        cluster.kubectl("create", "secret", "generic", f"quorate-{name}", *sources)
    cluster.add_volumes(5)
    release.deploy("--set=tls.source=existing", "--wait")
    release.cli("put", "greeting", "hello")
    first = release.members(3)
    release.helm("test", "quorate")

    def accepts(port: int, certificate: str | None) -> bool:
        host = "quorate-0.quorate-peers.default.svc.cluster.local"
        address = cluster.get("pod/quorate-0")["status"]["podIP"]
        identity = (
            ["--cert", f"{certs}/{certificate}.crt", "--key", f"{certs}/{certificate}.key"] if certificate else []
        )
        curl = ("curl", "--max-time", 60, "--cacert", certs / "ca.crt", "--resolve", f"{host}:{port}:{address}")
        return cluster.machine.run(*curl, *identity, f"https://{host}:{port}/version", check=False).returncode == 0

    assert [accepts(2379, "client"), accepts(2379, None)] == [True, False]
    assert [accepts(2380, "member"), accepts(2380, "client"), accepts(2380, None)] == [True, False, False]

    # Stopping every pod keeps the data.
    cluster.kubectl("scale", "statefulset/quorate", "--replicas=0")
    wait_for("the pods to stop", lambda: not cluster.get("pods", MEMBER_PODS)["items"], timeout=300)
    cluster.kubectl("scale", "statefulset/quorate", "--replicas=3")
    release.wait_ready()
    assert release.members(3) == first


@on_kubernetes
@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_backup_and_encryption(protection: Protection, release: Release) -> None:
    cluster = release.cluster
    # The store needs a route back to the pods.
    run("ip", "route", "add", kubernetes.POD_SUBNET, "via", cluster.machine.host.address)
    credentials = [f"--from-literal={name}={value}" for name, value in protection.credentials.items()]
    cluster.kubectl("create", "secret", "generic", "store", *credentials)
    cluster.kubectl("create", "secret", "generic", "master", f"--from-file=key={protection.key_file}")
    cluster.add_volumes(1)
    values = f"replicas=1,backup.url={protection.url},backup.credentialsSecret=store,encryption.keySecret=master"
    release.deploy("--set", values, "--wait")
    protection.assert_in_use()
    release.cli("backup", "list", protection.url)

    release.cli("put", "greeting", "hello")
    protection.rotate()
    cluster.kubectl("create", "secret", "generic", "next", f"--from-file=key={protection.key_file}")
    release.deploy("--set", values, "--set=encryption.keySecret=next,encryption.oldKeySecret=master", "--wait")
    release.wait_ready()
    release.members(1)
