"""Lints deploy/helm, and installs it on a real Kubernetes node."""

import base64
import json
import re
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness import DEPLOY, QUORATE, ROOT, kubernetes
from harness.kubernetes import MEMBER_PODS, Kubernetes
from harness.network import Network
from harness.object_stores import MINIO
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

CHART = DEPLOY / "helm/quorate"
RELEASE_WITHOUT_HOOK = "3ad9611"
IMAGE_VALUES = ("--set=image.repository=localhost/quorate", "--set=image.tag=latest")
CERT_MANAGER = ("--set=tls.source=cert-manager", "--set=tls.issuerRef.name=private-ca")
TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=60s")

pytestmark = [pytest.mark.tools(conda=["kubernetes-helm=4.2.0"]), pytest.mark.usefixtures("helm_home")]
on_kubernetes = pytest.mark.tools(apt=[*kubernetes.APT, "curl"], conda=kubernetes.CONDA)


def render(*args: Arg) -> dict[str, Any]:
    """The chart's resources by `kind/name`."""
    documents = yaml.safe_load_all(run("helm", "template", "quorate", CHART, *IMAGE_VALUES, *args).stdout)
    return {f"{document['kind']}/{document['metadata']['name']}": document for document in documents if document}


def mounted(pod: dict[str, Any], path: str) -> Any:
    """The volume that a pod's only container has at `path`."""
    [container] = pod["spec"]["containers"]
    [name] = [mount["name"] for mount in container["volumeMounts"] if mount["mountPath"] == path]
    [volume] = [volume for volume in pod["spec"]["volumes"] if volume["name"] == name]
    return volume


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
        ("quorate", "restore.url=file:///backup", "restore/url"),
        ("quorate", "restore.toTime=5m ago", "restore.url is required"),
        ("quorate", "restore.url=s3://b,restore.toTime=5m ago,restore.toRevision=7", "set only one"),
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
    assert mounted(pod, "/encryption")["secret"]["secretName"] == "master"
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


def test_the_pods_that_may_rejoin_are_listed_before_any_member_is_removed() -> None:
    resources = render(*CERT_MANAGER, "--set=replicas=1,extraMembers=1")
    listed = resources["ConfigMap/quorate-rejoin"]
    assert listed["data"] == {"members": "quorate-0,quorate-1"}
    hooks = [resources["Job/quorate-check"], listed, resources["Job/quorate-scale-down"]]
    assert [hook["metadata"]["annotations"].get("helm.sh/hook-weight", "0") for hook in hooks] == ["-1", "0", "1"]
    [server] = resources["StatefulSet/quorate"]["spec"]["template"]["spec"]["containers"]
    source = {"configMapKeyRef": {"name": "quorate-rejoin", "key": "members", "optional": True}}
    assert {"name": "QUORATE_REJOIN_ON", "valueFrom": source} in server["env"]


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
        volume = mounted(resources[workload]["spec"]["template"], "/tls")
        assert volume["secret"]["secretName"] == resources[f"Certificate/quorate-{certificate}"]["spec"]["secretName"]


def test_commands_in_a_member_pod_run_as_root_and_have_a_temporary_directory() -> None:
    pod = render(*CERT_MANAGER)["StatefulSet/quorate"]["spec"]["template"]
    environment = {variable["name"]: variable.get("value") for variable in pod["spec"]["containers"][0]["env"]}
    assert mounted(pod, str(Path(environment["ETCDCTL_CERT"]).parent))["secret"]["secretName"] == "quorate-client"
    assert mounted(pod, "/tmp") == {"name": "tmp", "emptyDir": {}}

    pod = render(*CERT_MANAGER, "--set=tmpVolume.hostPath.path=/scratch")["StatefulSet/quorate"]["spec"]["template"]
    assert mounted(pod, "/tmp") == {"name": "tmp", "hostPath": {"path": "/scratch"}}


def test_restarts_are_checked_before_a_rollback_and_before_a_pod_stops() -> None:
    values = (*CERT_MANAGER, "--set=encryption.keySecret=new,encryption.oldKeySecret=old")
    resources = render(*values)
    job = resources["Job/quorate-check"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback"
    assert job["spec"]["template"]["spec"]["containers"][0]["args"][4:] == [
        *("quorate-2", "quorate-1", "quorate-0", "--compare-keys"),
        *("--encryption-key-file=/encryption/key", "--encryption-old-key-file=/encryption-old/key"),
    ]
    assert mounted(job["spec"]["template"], "/encryption-old")["secret"]["secretName"] == "old"

    pod = resources["StatefulSet/quorate"]["spec"]["template"]["spec"]
    command = pod["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    assert command[:4] == ["quorate", "check", "restart", f"--wait={pod['terminationGracePeriodSeconds'] - 30}s"]
    assert "--while-resolves=quorate-ready.default.svc.cluster.local." in command
    assert not resources["Service/quorate-ready"]["spec"].get("publishNotReadyAddresses")

    # A release from an older chart has none of these values.
    assert (
        render(*values, "--set=terminationGracePeriodSeconds=null,tmpVolume=null,apply=null,restore=null") == resources
    )


def test_restore_fills_the_claim_of_the_first_member() -> None:
    point = "restore.url=s3://b/p,restore.toRevision=3666336011800,restore.skipKeyspaces={eu}"
    resources = render(*CERT_MANAGER, "--set", point, "--set=extraArgs={--storage-engine=sled,--log-level=debug}")
    pod = resources["Job/quorate-restore"]["spec"]["template"]
    expected = ["--to-revision=3666336011800", "--skip-keyspace=eu", "--storage-engine=sled"]
    assert pod["spec"]["containers"][0]["args"][-3:] == expected
    claim = resources[f"PersistentVolumeClaim/{mounted(pod, '/var/lib/quorate')['persistentVolumeClaim']['claimName']}"]
    assert claim["metadata"]["name"] == "data-quorate-0"
    assert claim["spec"] == resources["StatefulSet/quorate"]["spec"]["volumeClaimTemplates"][0]["spec"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_apply_file_passes_through_unchanged(work: Path, encoding: str) -> None:
    text = "# {{ caf\u00e9 }}\r\nauth: false\r\n".encode(encoding)
    (work / "cluster.yaml").write_bytes(text)
    values = "apply.fileSecrets={files},apply.envSecrets={variables},apply.prune=true,apply.deleteData={old}"
    resources = render(*CERT_MANAGER, f"--set-file=apply.file={work}/cluster.yaml", "--set", values)
    [(name, content)] = resources["ConfigMap/quorate-apply"]["binaryData"].items()
    assert base64.b64decode(content) == text
    pod = resources["Job/quorate-apply"]["spec"]["template"]
    [container] = pod["spec"]["containers"]
    assert {f"/apply/{name}", "--prune", "--delete-data=old"} <= set(container["args"])
    assert container["envFrom"] == [{"secretRef": {"name": "variables"}}]
    sources = [{"configMap": {"name": "quorate-apply"}}, {"secret": {"name": "files"}}]
    assert mounted(pod, "/apply")["projected"] == {"sources": sources, "defaultMode": 0o440}


class Release:
    """The release `quorate` in the default namespace."""

    def __init__(self, cluster: Kubernetes) -> None:
        self.cluster = cluster

    def helm(self, *args: Arg) -> None:
        self.cluster.machine.run("helm", *args, "--timeout=8m", timeout=1200)

    def deploy(self, *args: Arg, chart: Path = CHART) -> None:
        # Five members share one small, busy node.
        small = "--set=resources.requests.cpu=50m,extraArgs={--election-timeout=5000}"
        self.helm("upgrade", "--install", "quorate", chart, *IMAGE_VALUES, small, *args)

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

    def lose_volume(self, pod: int) -> None:
        self.cluster.kubectl("delete", f"pvc/data-quorate-{pod}", f"pod/quorate-{pod}")

    def has_logged(self, pod: str, *texts: str) -> bool:
        """Whether one line of the pod's log contains all of `texts`."""
        log = self.cluster.machine.run("kubectl", "logs", pod, check=False).stdout
        return any(all(text in line for text in texts) for line in log.splitlines())

    def wait_pod_ready(self, pod: int) -> None:
        ready = ("wait", "--for=condition=Ready", f"pod/quorate-{pod}")
        wait_for(f"quorate-{pod} to be ready", lambda: self.cluster.succeeds(*ready), timeout=300)


@pytest.fixture
def release(work: Path, network: Network, daemons: Daemons) -> Iterator[Release]:
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work)
        yield Release(cluster)
        cluster.print_state()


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
    assert cluster.claims() == [f"data-quorate-{pod}" for pod in range(3)]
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
    assert len(cluster.claims()) == 3


@on_kubernetes
@pytest.mark.slow
def test_a_rollback_takes_back_a_failed_scale_down(release: Release) -> None:
    cluster = release.cluster
    cluster.add_volumes(5)
    release.deploy("--set=replicas=5")
    release.wait_ready()
    release.cli("put", "greeting", "hello")
    before = release.members(5)

    # Helm stops before the hooks that delete the claims.
    broken = ("--set=replicas=3,extraArgs={--no-such-flag}", "--wait", "--timeout=90s")
    failed = cluster.machine.run("helm", "upgrade", "quorate", CHART, "--reuse-values", *broken, check=False)
    assert failed.returncode and "hooks failed" not in failed.stderr, failed.stderr
    assert len(json.loads(release.cli("member", "list", "-w", "json"))["members"]) == 3
    assert len(cluster.claims()) == 5

    release.helm("rollback", "quorate", 1)
    release.wait_ready()
    wait_for("the promotions", lambda: "isLearner" not in release.cli("member", "list", "-w", "json"), timeout=300)
    assert {name for name, member in release.members(5).items() if member != before[name]} == {"quorate-3", "quorate-4"}


@on_kubernetes
@pytest.mark.slow
def test_empty_pods_wait_for_an_unscheduled_pod_that_has_the_data(release: Release) -> None:
    cluster = release.cluster
    cluster.add_volumes(3)
    release.deploy("--set=replicas=1", "--wait")
    release.cli("put", "greeting", "hello")
    first = release.members(1)

    disk = cluster.detach_volume("quorate-0")
    release.deploy("--set=replicas=3")
    for pod in ("quorate-1", "quorate-2"):
        wait_for(f"{pod} to wait for quorate-0", partial(release.has_logged, pod, "may hold data", "quorate-0"), 300)
    assert cluster.get("pod/quorate-0")["status"]["phase"] == "Pending"

    # With no member to remove the others, scaling down fails and changes nothing.
    with pytest.raises(AssertionError, match="pre-upgrade hooks failed"):
        release.deploy("--set=replicas=1")
    assert cluster.get("statefulset/quorate")["spec"]["replicas"] == len(cluster.claims()) == 3

    cluster.attach_volume(disk)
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
    cluster.give_access(protection)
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


@on_kubernetes
@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_upgrade_roll_back_and_restore_with_every_feature(protection: Protection, release: Release, work: Path) -> None:
    cluster = release.cluster
    cluster.give_access(protection)
    cluster.add_volumes(6)
    run("git", "-C", ROOT, "archive", "--output", work / "previous.tar", RELEASE_WITHOUT_HOOK, "deploy/helm")
    run("tar", "--extract", "--file", work / "previous.tar", "--directory", work)
    release.deploy("--wait", chart=work / "deploy/helm/quorate")
    release.cli("keyspace", "create", "orders")

    def write(value: str) -> None:
        for keyspace in ("default", "orders"):
            release.cli(f"--keyspace={keyspace}", "put", "last", value, pod=1)

    def assert_refused(reason: str, change: Callable[[], None]) -> None:
        before = cluster.ready_pods()
        with pytest.raises(AssertionError, match=reason):
            change()
        assert cluster.ready_pods() == before
        write(reason)

    # The previous chart's pods have no preStop hook, so only the refusal protects them.
    disk = cluster.detach_volume("quorate-0")
    assert_refused("first bring back quorate-0", partial(release.deploy, "--reuse-values"))
    cluster.attach_volume(disk)
    release.wait_pod_ready(0)
    release.deploy("--reuse-values", "--wait")
    release.wait_ready()

    protected = f"--set=backup.url={protection.url},backup.credentialsSecret=store,encryption.keySecret=master"
    release.deploy(protected, "--wait")
    release.wait_ready()
    unencrypted, encrypted = 3, 4
    assert_refused("would not start again", partial(release.helm, "rollback", "quorate", unencrypted))
    # Helm leaves a refused rollback pending. The README's command clears that.
    before = cluster.ready_pods()
    release.helm("rollback", "quorate", encrypted, "--no-hooks", "--wait")
    assert cluster.ready_pods() == before
    protection.assert_in_use()

    release.cli("user", "add", "root", "--no-password")
    release.cli("user", "grant-role", "root", "root")
    release.cli("keyspace", "update", "orders", "--open")
    release.cli("auth", "enable")
    release.helm("test", "quorate")
    release.cli("put", "greeting", "hello")
    release.members(3)
    key = "--encryption-key-file=/encryption/key"
    release.cli("backup", "verify", protection.url, key)
    assert "keys: 1" in release.cli("keyspace", "restore", "copy", protection.url, "--from-keyspace=orders", key)
    cluster.kubectl("exec", "--stdin", "quorate-0", "--", "quorate", "import", "-", stdin=release.cli("export"))

    # The member that a bad upgrade took down does not prevent the rollback.
    release.deploy(protected, "--set=extraArgs={--no-such-flag}")
    wait_for("quorate-2 to fail", partial(release.has_logged, "quorate-2", "no-such-flag"), timeout=300)
    release.helm("rollback", "quorate", encrypted)
    release.wait_ready()

    # No Helm hook sees this rollout. The deleted pod outlives the drain delay and the usual grace period.
    disk = cluster.detach_volume("quorate-0")
    cluster.kubectl("rollout", "restart", "statefulset/quorate")
    wait_for("quorate-2 to be deleted", lambda: "deletionTimestamp" in cluster.get("pod/quorate-2")["metadata"])
    held, deadline = cluster.get("pod/quorate-2")["metadata"]["uid"], time.monotonic() + 35
    while time.monotonic() < deadline:
        write("held")
    assert cluster.get("pod/quorate-2")["metadata"]["uid"] == held
    cluster.attach_volume(disk)
    release.wait_ready()

    write("archived")
    revisions = {
        it["name"]: it["revision"] for it in json.loads(release.cli("keyspace", "list", "-w=json"))["keyspaces"]
    }
    wait_for("the archive", lambda: revisions.items() <= cluster.archived("quorate-0", protection.url).items())
    restore = f"--set=restore.url={protection.url}"
    with pytest.raises(AssertionError, match="only to a new release"):
        release.deploy(protected, restore)

    # The two remaining members do not wait for each other.
    cluster.detach_volume("quorate-0")
    release.helm("uninstall", "quorate")
    wait_for("the pods to stop", lambda: not cluster.get("pods", MEMBER_PODS)["items"], timeout=300)
    with pytest.raises(AssertionError, match="would revive the old cluster"):
        release.deploy(protected, restore)
    cluster.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=quorate")
    with pytest.raises(AssertionError, match="no encryption key was given"):
        release.deploy(protected, restore, "--set=encryption.keySecret=")
    release.deploy(protected, restore, "--wait")
    # Learners are ready too, so Helm can return before autopilot has promoted them.
    wait_for("the promotions", lambda: "isLearner" not in release.cli("member", "list", "-w", "json"), timeout=300)
    release.members(3)
    assert release.cli("--keyspace=orders", "get", "last") == "last\narchived\n"
    assert "true" in release.cli("auth", "status")

    # With restore.url still set, the first member rejoins instead of restoring again.
    write("after the restore")
    release.deploy(protected, restore)
    cluster.add_volumes(1)
    release.cli("check", "restart", "--wait=5m")
    release.lose_volume(0)
    release.wait_pod_ready(0)
    assert release.cli("get", "last") == "last\nafter the restore\n"


@on_kubernetes
@pytest.mark.slow
def test_apply(release: Release, work: Path) -> None:
    cluster, file = release.cluster, work / "cluster.yaml"
    cluster.add_volumes(1)
    cluster.kubectl("create", "secret", "generic", "files", "--from-literal=orders.password=first")
    cluster.kubectl("create", "secret", "generic", "variables", "--from-literal=APP_PASSWORD=second")
    users = [
        {"name": "root", "password-file": "orders.password"},
        {"name": "app", "password-env": "APP_PASSWORD", "roles": ["root"]},
    ]
    keyspace = {"name": "orders", "auth": True, "users": users}
    file.write_text(yaml.safe_dump({"auth": True, "users": [{"name": "root"}], "keyspaces": [keyspace]}))
    secrets = "--set=replicas=1,apply.fileSecrets={files},apply.envSecrets={variables}"
    deploy = partial(release.deploy, secrets, f"--set-file=apply.file={file}")
    deploy()
    assert "true" in release.cli("auth", "status")
    for user in ("root:first", "app:second"):
        release.cli("--keyspace=orders", f"--user={user}", "put", "greeting", "hello")

    pods = cluster.ready_pods()
    users.pop()
    file.write_text(yaml.safe_dump({"keyspaces": [keyspace]}))
    deploy("--set=apply.prune=true")
    assert release.cli("--keyspace=orders", "--user=root:first", "user", "list") == "root\n"
    assert cluster.ready_pods() == pods

    file.write_text("keyspaces: [{name: orders, qouta: 1GiB}]")
    with pytest.raises(AssertionError, match="unknown key qouta"):
        deploy()
