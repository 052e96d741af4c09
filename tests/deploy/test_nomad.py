"""Runs deploy/nomad on a real Nomad server and four client agents, each on its own machine."""

import hashlib
import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from harness import DEPLOY, QUORATE
from harness.cluster import http_get
from harness.network import GATEWAY, Network
from harness.object_stores import MINIO
from harness.packaged import TARBALL
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

JOB = DEPLOY / "nomad/quorate.nomad.hcl"
NOMAD = f"http://{GATEWAY}:4646"
TARBALL_URL = f"http://{GATEWAY}:8000/{TARBALL.name}"

pytestmark = pytest.mark.tools(apt=["ca-certificates", "procps"], conda=["nomad=1.11.3"])

AGENT_CONFIG = """
data_dir             = "{data_dir}"
bind_addr            = "{address}"
disable_update_check = true
consul {{
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}}
"""
SERVER_CONFIG = """
server {
  enabled          = true
  bootstrap_expect = 1
}
"""
CLIENT_CONFIG = f"""
client {{
  enabled           = true
  servers           = ["{GATEWAY}"]
  network_interface = "eth0"
  cpu_total_compute = 2000
  options = {{
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce,consul,vault"
    "driver.allowlist"     = "exec"
  }}
  # The default copies all of /usr into every task.
  chroot_env = {{
    "/etc/passwd" = "/etc/passwd"
    "/etc/ssl/certs/ca-certificates.crt" = "/etc/ssl/certs/ca-certificates.crt"
    "/var/lib/libraries" = "/"
  }}
  host_volume "quorate" {{
    path = "/var/lib/quorate"
  }}
}}
"""


@pytest.fixture(autouse=True)
def _nomad_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOMAD_ADDR", NOMAD)


def api(path: str) -> Any:
    status, body = http_get(f"{NOMAD}/v1/{path}")
    return json.loads(body) if status == 200 else []


@pytest.fixture
def server(work: Path, network: Network, daemons: Daemons) -> None:
    config = work / "server.hcl"
    config.write_text(AGENT_CONFIG.format(data_dir=work / "server", address=GATEWAY) + SERVER_CONFIG)
    daemons.start("server", "nomad", "agent", "-config", config)
    wait_for("Nomad to elect a leader", lambda: api("status/leader"))


@pytest.fixture
def nodes(server: None, work: Path, network: Network, daemons: Daemons) -> Iterator[dict[str, Sandbox]]:
    libraries = [word for word in run("ldd", QUORATE).stdout.split() if word.startswith("/")]
    with ExitStack() as stack:
        machines = {}
        for number in range(1, 5):
            host = network.add_host(f"node{number}")
            machine = machines[host.name] = stack.enter_context(Sandbox(host, daemons))
            machine.run("install", "--directory", "--owner=nobody", "/var/lib/quorate", "/var/lib/libraries")
            machine.run("cp", "--parents", *libraries, "/var/lib/libraries")
            config = work / f"{host.name}.hcl"
            config.write_text(AGENT_CONFIG.format(data_dir="/var/lib/nomad", address=host.address) + CLIENT_CONFIG)
            machine.start(host.name, "nomad", "agent", "-config", config, f"-dc=zone{number}")
        wait_for("all nodes", lambda: [node["Status"] for node in api("nodes")] == ["ready"] * 4, timeout=180)
        yield machines
        print(run("nomad", "job", "status", "quorate", check=False).stdout)
        for machine in machines.values():
            print(machine.run("sh", "-c", "tail -v -n 25 /var/lib/nomad/alloc/*/alloc/logs/*err.0", check=False).stdout)


def prepare(nodes: dict[str, Sandbox], work: Path, daemons: Daemons, *items: str) -> Path:
    """Serves the tarball, and stores new certificates and `items` in the job's variable. Returns their directory."""
    certs = work / "certs"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts", ",".join(node.host.address for node in nodes.values()))
    items += (f"ca=@{certs}/ca.crt", f"cert=@{certs}/member.crt", f"key=@{certs}/member.key")
    run("nomad", "var", "put", "nomad/jobs/quorate", *items)
    daemons.start("downloads", sys.executable, "-m", "http.server", "--bind", GATEWAY, cwd=TARBALL.parent)
    return certs


def test_lint(server: None) -> None:
    run("nomad", "fmt", "-check", JOB.parent)
    result = run("nomad", "job", "validate", f"-var=tarball={TARBALL_URL}", JOB)
    assert result.stdout.strip() == "Job validation successful" and result.stderr == ""


@pytest.mark.parametrize(
    ("variables", "error"),
    [
        ([f"-var=tarball={TARBALL_URL}", "-var=members=4"], "must be 1, 3, 5 or 7"),
        ([f"-var=tarball={TARBALL_URL}", "-var=backup_url=file:///backup"], "must start with s3://"),
        ([f"-var=tarball=http://{GATEWAY}/latest.zip"], "quorate-VERSION-linux-ARCH.tar.gz"),
    ],
)
def test_bad_variables_are_rejected(variables: list[str], error: str) -> None:
    result = run("nomad", "job", "run", "-output", *variables, JOB, check=False)
    assert result.returncode == 1 and error in " ".join(result.stderr.split())


@pytest.mark.slow
def test_members_survive_an_update_a_crash_and_a_dead_node(
    nodes: dict[str, Sandbox], work: Path, daemons: Daemons
) -> None:
    certs = prepare(nodes, work, daemons)
    tarball = f"{TARBALL_URL}?checksum=sha256:{hashlib.sha256(TARBALL.read_bytes()).hexdigest()}"

    def deploy(*args: Arg) -> None:
        """Returns when Nomad reports that the deployment succeeded."""
        run("nomad", "job", "run", f"-var=tarball={tarball}", "-var=dead_member_timeout=20s", *args, JOB, timeout=900)

    def cli(node: str, *args: Arg, check: bool = True) -> str:
        tls = ("--cacert", certs / "ca.crt", "--cert", certs / "client.crt", "--key", certs / "client.key")
        endpoint = f"--endpoints=https://{nodes[node].host.address}:2379"
        return run(QUORATE, endpoint, "--dial-timeout=30s", "--command-timeout=60s", *tls, *args, check=check).stdout

    def voters(node: str) -> dict[str, int]:
        listed = json.loads(cli(node, "member", "list", "-w", "json", check=False) or "{}").get("members", [])
        return {member.get("name", ""): member["ID"] for member in listed if not member.get("isLearner")}

    def running() -> dict[str, Any]:
        return {each["NodeName"]: each for each in api("allocations") if each["ClientStatus"] == "running"}

    def wait_serving(node: str) -> None:
        wait_for(f"{node} to serve", lambda: cli(node, "get", "greeting", check=False) == "greeting\nhello\n", 180)

    deploy("-var=bootstrap=true")
    survivor, crashed, dead = running()
    [spare] = nodes.keys() - running().keys()
    cli(survivor, "put", "greeting", "hello")
    first = voters(survivor)
    assert first.keys() == running().keys()

    # Turning bootstrap off is a rolling update, which must leave each member on its node.
    deploy()
    assert running().keys() == first.keys() and voters(survivor) == first

    pid = nodes[crashed].run("pgrep", "--exact", "--uid=nobody", "quorate").stdout.strip()
    allocation = f"allocation/{running()[crashed]['ID']}"
    nodes[crashed].run("kill", "-KILL", pid)
    wait_for("Nomad to restart the task", lambda: api(allocation)["TaskStates"]["quorate"]["Restarts"] == 1)
    wait_serving(crashed)
    assert voters(survivor) == first

    nodes[dead].close()
    wait_for("Nomad to reschedule", lambda: running().keys() == {survivor, crashed, spare}, timeout=300)
    wait_for("autopilot to replace the voter", lambda: voters(survivor).keys() == {survivor, crashed, spare}, 300)
    wait_serving(spare)


@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_backup_and_encryption(protection: Protection, nodes: dict[str, Sandbox], work: Path, daemons: Daemons) -> None:
    old_key = protection.rotate()
    prepare(nodes, work, daemons, f"encryption_key=@{protection.key_file}", f"encryption_old_key={old_key}")
    credentials = json.dumps({"Items": protection.credentials})
    run("nomad", "var", "put", "-in=json", "nomad/jobs/quorate/member", "-", stdin=credentials)
    variables = {"tarball": TARBALL_URL, "members": 1, "bootstrap": "true", "backup_url": protection.url}
    options = [f"-var={name}={value}" for name, value in variables.items()]
    run("nomad", "job", "run", *options, "-var=encrypt=true", "-var=rotate_key=true", JOB, timeout=900)
    protection.assert_in_use()
    protection.assert_no_secret_in(run("nomad", "job", "inspect", "quorate").stdout)
