"""Follows the manual's recipe with the real kubeadm, and runs the API server that it configures."""

import re
from pathlib import Path

import pytest
import yaml

from harness import QUORATE, kubernetes
from harness.manual import examples
from harness.network import Network
from harness.process import Daemons, run, wait_for
from harness.sandbox import Sandbox

PAGE = "guides/CONTROL-PLANES.md"


@pytest.mark.slow
@pytest.mark.tools(apt=["openssl"], conda=kubernetes.CONDA)
def test_a_control_plane_outlives_its_first_certificate(work: Path, network: Network, daemons: Daemons) -> None:
    create, renew = examples(PAGE, "kubeadm", "sh")
    [settings] = examples(PAGE, "kubeadm", "yaml")
    database = network.add_host("db")
    run(QUORATE, "init", f"--hosts={database.address}", f"--backup-url=file://{work}/backup", cwd=work)
    config = work / "cluster/members" / database.address / "quorate.yaml"
    listener = "listen-keyspace-urls: shop=https://0.0.0.0:2391\n"
    config.write_text(config.read_text().replace("/var/lib/quorate", str(work / "data")) + listener)
    (work / "backup").mkdir(exist_ok=True)
    server = (*database.prefix, QUORATE, "server", "--config-file", config)
    member = daemons.start("member", *server)
    pki = work / "cluster/pki"

    with Sandbox(network.add_host("node"), daemons) as node:

        def follow(script: str) -> None:
            run("sh", "-ec", f'quorate() {{ "$0" --context cluster/admin "$@"; }}\n{script}', QUORATE, cwd=work)
            node.run("install", "-Dt", "/etc/kubernetes/pki/quorate", pki / "ca.crt", *pki.glob("root@shop.*"))

        def creates(namespace: str) -> bool:
            admin = ("--kubeconfig=/etc/kubernetes/super-admin.conf", "--cache-dir=/var/tmp")
            return node.run("kubectl", *admin, "create", "namespace", namespace, check=False).returncode == 0

        node.run("mkdir", "/run/upper", "/run/work")
        node.run("mount", "-t", "overlay", "-o", "lowerdir=/etc,upperdir=/run/upper,workdir=/run/work", "etc", "/etc")
        follow(f"quorate status --wait 2m\n{create}")
        # With a version, kubeadm does not ask the internet for the latest.
        settings = re.sub(r"10\.0\.0\.\d", database.address, settings) + "kubernetesVersion: v1.34.3\n"
        local = {"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration"}
        address = {"localAPIEndpoint": {"advertiseAddress": node.host.address}}
        (work / "kubeadm.yaml").write_text(f"{settings}---\n{yaml.dump({**local, **address})}")
        phase = ("kubeadm", "init", "phase")
        # This node has no container runtime, so other checks fail.
        preflight = node.run(*phase, "preflight", "--config", work / "kubeadm.yaml", "--v=1", check=False).stderr
        assert "validating the external etcd version" in preflight and "ExternalEtcd" not in preflight, preflight
        for step in ("certs all", "kubeconfig super-admin", "control-plane apiserver"):
            node.run(*phase, *step.split(), "--config", work / "kubeadm.yaml")
        pod = yaml.safe_load(node.run("cat", "/etc/kubernetes/manifests/kube-apiserver.yaml").stdout)
        node.start("kube-apiserver", *pod["spec"]["containers"][0]["command"])
        wait_for("the API server", lambda: creates("before"), timeout=300)

        # Revoking the old certificate stands in for its expiry.
        (work / "index").touch()
        (work / "ca.conf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n")
        openssl = ("openssl", "ca", "-config", "ca.conf", "-cert", pki / "ca.crt", "-keyfile", pki / "ca.key")
        run(*openssl, "-revoke", pki / "root@shop.crt", cwd=work)
        run(*openssl, "-gencrl", "-crldays", 1, "-out", "revoked", cwd=work)
        follow(renew)
        member.stop()
        config.write_text(f"{config.read_text()}client-crl-file: {work}/revoked\n")
        daemons.start("member", *server)
        wait_for("the API server to reconnect", lambda: creates("after"), timeout=300)
