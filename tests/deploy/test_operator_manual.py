"""Runs the manual's kubectl commands against a real API server that has the operator's resource definitions."""

import re
import shlex
from pathlib import Path

import pytest

from harness import DEPLOY, ROOT, kubernetes
from harness.kubernetes import Kubernetes
from harness.network import Network
from harness.operator import CHART
from harness.process import Daemons, wait_for
from harness.sandbox import Sandbox

PAGES = ("guides/KUBERNETES.md", "operations/RESTORE.md")
# A patch with an unknown field is otherwise only a warning.
STRICT = 'kubectl() { command kubectl --warnings-as-errors "$@"; }'


@pytest.mark.slow
@pytest.mark.tools(apt=["openssl"], conda=kubernetes.CONDA)
@pytest.mark.usefixtures("helm_home")
def test_the_api_server_accepts_the_commands(work: Path, network: Network, daemons: Daemons) -> None:
    manual = "".join((ROOT / "docs" / page).read_text() for page in PAGES)
    (work / "deploy").symlink_to(DEPLOY)
    (work / "backup.env").write_text("AWS_ACCESS_KEY_ID=unused\n")
    with Sandbox(network.add_host("node"), daemons) as machine:
        cluster = Kubernetes(machine, work, has_node=False)
        cluster.kubectl("create", "--filename", CHART / "crds")
        wait_for("the definitions", lambda: cluster.succeeds("get", "quorateclusters,keyspaces"))
        # The operator would create these two.
        cluster.kubectl("create", "secret", "generic", "db-encryption", "--from-literal=key=master")
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        cluster.create("v1", "PersistentVolumeClaim", "data-db-1", claim)

        for language, block in re.findall(r"```(\w+)\n(.*?)```", manual, re.DOTALL):
            if block.startswith("apiVersion: quorate"):
                cluster.kubectl("apply", "--filename=-", stdin=block)
            elif language in ("sh", "bash") and "kubectl " in block:
                machine.run("bash", "-eo", "pipefail", "-c", f"cd {shlex.quote(str(work))}\n{STRICT}\n{block}")

        spec = cluster.get("quoratecluster/db")["spec"]
        assert spec["image"].endswith(":NEW_VERSION")
        assert spec["recover"]["dryRun"]
        assert "key" in cluster.get("secret", spec["encryption"]["keySecret"])["data"]
        assert cluster.get("secret/db-key")["data"] == cluster.get("secret/db-encryption")["data"]
