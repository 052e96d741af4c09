"""Runs the command and checks of deploy/mesos as Marathon and Mesos would. Neither of them is involved."""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from harness import DEPLOY, QUORATE
from harness.cluster import http_get
from harness.network import Network
from harness.object_stores import MINIO
from harness.packaged import TARBALL
from harness.process import Arg, Daemon, Daemons, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

DEFINITION = DEPLOY / "mesos/quorate.json"
APP: dict[str, Any] = json.loads(DEFINITION.read_text())
PORTS = {port["name"]: port["port"] for port in APP["portDefinitions"]}
TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=60s")
MESOS_DNS_NAME = f"{APP['id'].strip('/')}.marathon.mesos"


@pytest.mark.tools(apt=["shellcheck"], pip=["marathon==0.13.0"])
def test_lint() -> None:
    run("shellcheck", "--shell=sh", "--exclude=SC1091", "-", stdin=APP["cmd"])
    # Marathon's Python client rejects fields that the API does not have.
    parse = "import json, marathon, sys; marathon.MarathonApp.from_json(json.load(sys.stdin))"
    run("python", "-c", parse, stdin=DEFINITION.read_text())
    assert APP["env"]["QUORATE_CLUSTER_SIZE"] == str(APP["instances"])


class Agent:
    """A Mesos agent that is prepared as the README says, and has the app's persistent volume."""

    def __init__(self, machine: Sandbox, work: Path, release: Path) -> None:
        self.machine, self.name, self._release = machine, machine.host.name, release
        self._directory = work / self.name
        self._launches = 0
        for directory in ("etc", "overlay", "volume"):
            (self._directory / directory).mkdir(parents=True)
        layers = f"lowerdir=/etc,upperdir={self._directory}/etc,workdir={self._directory}/overlay"
        machine.run("mount", "-t", "overlay", "-o", layers, "overlay", "/etc")
        machine.run("mount", "--bind", work / "hosts", "/etc/hosts")
        if machine.run("id", APP["user"], check=False).returncode:
            machine.run("useradd", "--system", APP["user"])
        files = [work / "certs" / name for name in ("ca.crt", "member.crt", "member.key")]
        machine.run("install", "-D", "--owner", APP["user"], "--mode=400", "-t", "/etc/quorate/certs", *files)

    def launch(self, **env: str) -> Daemon:
        """Starts the task in a new sandbox, which holds the fetched archive's contents and the volume."""
        self._launches += 1
        sandbox = self._directory / f"sandbox-{self._launches}"
        shutil.copytree(self._release, sandbox)
        [volume] = APP["container"]["volumes"]
        (sandbox / volume["containerPath"]).symlink_to(self._directory / "volume")
        self.machine.run("chown", "--recursive", APP["user"], sandbox, self._directory / "volume")
        variables = {
            "HOST": self.name,
            "PORTS": ",".join(map(str, PORTS.values())),
            **{f"PORT{index}": port for index, port in enumerate(PORTS.values())},
            "MARATHON_APP_ID": APP["id"],
            "MESOS_TASK_ID": f"quorate.{self.name}.{self._launches}",
            "MESOS_SANDBOX": sandbox,
            **APP["env"],
            **env,
        }
        return self.machine.start(
            self.name,
            *("setpriv", "--reuid", APP["user"], "--regid", APP["user"], "--clear-groups"),
            *("env", "--ignore-environment", "--chdir", sandbox, *(f"{k}={v}" for k, v in variables.items())),
            *("/bin/sh", "-c", APP["cmd"]),
        )

    def is_healthy(self) -> bool:
        """Mesos runs a MESOS_HTTP check with curl, against loopback on the agent."""
        [check] = APP["healthChecks"]
        url = f"http://127.0.0.1:{APP['portDefinitions'][check['portIndex']]['port']}{check['path']}"
        return (
            self.machine.run("curl", "--fail", "--max-time", check["timeoutSeconds"], url, check=False).returncode == 0
        )

    def is_ready(self) -> bool:
        """Marathon runs a readiness check itself, against the agent's host name."""
        [check] = APP["readinessChecks"]
        return http_get(f"http://{self.name}:{PORTS[check['portName']]}{check['path']}")[0] == 200


@pytest.fixture
def agents(work: Path, network: Network, daemons: Daemons) -> Iterator[list[Agent]]:
    hosts = [network.add_host(f"agent{number}") for number in range(APP["instances"])]
    names = [MESOS_DNS_NAME, *(host.name for host in hosts)]
    run(QUORATE, "cert", "init", "--dir", work / "certs", "--hosts", ",".join(names))
    shutil.unpack_archive(TARBALL, work / "release")
    with ExitStack() as stack:
        yield [Agent(stack.enter_context(Sandbox(host, daemons)), work, work / "release") for host in hosts]


@pytest.mark.tools(apt=["curl", "procps"])
def test_tasks_form_a_cluster_and_keep_their_data(agents: list[Agent], work: Path, network: Network) -> None:
    def cli(agent: Agent, *args: Arg) -> str:
        certs = work / "certs"
        tls = ("--cacert", certs / "ca.crt", "--cert", certs / "client.crt", "--key", certs / "client.key")
        return run(QUORATE, f"--endpoints=https://{agent.name}:{PORTS['client']}", *tls, *TIMEOUTS, *args).stdout

    def members(agent: Agent) -> dict[str, int]:
        return {
            member["name"]: member["ID"] for member in json.loads(cli(agent, "member", "list", "-w=json"))["members"]
        }

    # Mesos-DNS lists a task only once it runs. Until then the task must pass its health check, or Marathon kills it.
    first = agents[0].launch()
    wait_for("the first task to be healthy", agents[0].is_healthy)
    assert not agents[0].is_ready()
    for agent in agents[1:]:
        agent.launch()
    network.resolve(MESOS_DNS_NAME, *(agent.machine.host.address for agent in agents))
    for agent in agents:
        wait_for(f"{agent.name} to be ready", agent.is_ready)
        assert agent.is_healthy()
    cli(agents[0], "put", "greeting", "hello")
    before = members(agents[0])
    assert sorted(before) == [agent.name for agent in agents]

    agents[0].machine.run("kill", agents[0].machine.run("pgrep", "--exact", "quorate").stdout.strip())
    assert first.process.wait(timeout=APP["taskKillGracePeriodSeconds"]) == 0
    assert not agents[0].is_healthy()
    agents[0].launch()
    wait_for("the relaunched task to be ready", agents[0].is_ready)
    assert cli(agents[0], "get", "greeting") == "greeting\nhello\n"
    assert members(agents[0]) == before


@pytest.mark.slow
@pytest.mark.tools(apt=["procps"], conda=[MINIO])
def test_backup_and_encryption(protection: Protection, agents: list[Agent], network: Network) -> None:
    network.resolve(MESOS_DNS_NAME, *(agent.machine.host.address for agent in agents))
    for agent in agents:
        files = (protection.env_file, protection.key_file)
        agent.machine.run("install", "--owner", APP["user"], "--mode=400", "-t", "/etc/quorate", *files)
        agent.launch(QUORATE_BACKUP_URL=protection.url, QUORATE_ENCRYPTION_KEY_FILE="/etc/quorate/encryption.key")
    protection.assert_in_use()
