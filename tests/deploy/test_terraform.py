"""deploy/terraform: the modules under OpenTofu with mock providers, and their boot scripts on systemd machines."""

import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import DEPLOY, QUORATE, ROOT, disks
from harness.cloud import URL, ZONES, Cloud, Instance
from harness.cluster import http_get
from harness.machines import APT, Machine, Machines
from harness.network import GATEWAY, Network
from harness.object_stores import MINIO
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection
from harness.tofu import OPENTOFU, PROVIDERS, Module

DIST = Path(os.environ.get("QUORATE_DIST", ROOT / "target/dist"))
REPLACE_MEMBERS = DEPLOY / "terraform/replace-members.sh"
INSTANCE_NAMES = {"aws": "i-{:017x}", "azure": "quorate_{}", "gcp": "quorate-{:04}"}
TIMEOUT = 900

pytestmark = pytest.mark.tools(conda=[OPENTOFU])
each_cloud = pytest.mark.parametrize(
    "cloud", [pytest.param(cloud, marks=pytest.mark.tools(conda=[package])) for cloud, package in PROVIDERS.items()]
)
boots_machines = pytest.mark.tools(apt=[*APT, *disks.APT, "awscli", "curl", "haproxy", "jq", "openssl"])
on_aws = pytest.mark.tools(conda=[PROVIDERS["aws"]])
on_gcp = pytest.mark.tools(conda=[PROVIDERS["gcp"]])

# The real AWS CLI, with dummy credentials and no metadata lookup, pointed at the stand-in.
AWS_WRAPPER = f"""#!/bin/sh
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
exec /usr/bin/aws --endpoint-url {URL} "$@"
"""

# Like the clouds' load balancers: TCP, with a check of /readyz.
HAPROXY = f"""defaults
  mode tcp
  timeout connect 5s
  timeout check 30s
  timeout client 60s
  timeout server 60s
listen clients
  bind {GATEWAY}:2379
  option httpchk GET /readyz
  option redispatch
  default-server check port 2381 inter 1s
""" + "".join(f"  server s{host} 10.77.0.{host}:2379\n" for host in range(11, 21))


class Group:
    """Plays the part of an auto-scaling group: boots machines with the module's script, and destroys them."""

    def __init__(self, name: str, work: Path, network: Network, daemons: Daemons, stack: ExitStack) -> None:
        self.work, self.network, self.daemons, self.certs = work, network, daemons, work / "certs"
        self.module = Module(name, work)
        run(QUORATE, "cert", "init", "--dir", self.certs)
        [package] = DIST.glob("quorate_*.deb")
        cloud = Cloud(name, package.read_bytes(), ca_secret(self.certs), self.attach_data_disk)
        self.cloud = stack.enter_context(closing(cloud))
        self.stack = stack
        self.disks: dict[str, disks.Disk] = {}
        self.machines = stack.enter_context(closing(Machines(network)))
        self.variables = {
            "package_url": f"{URL}/packages/quorate.deb",
            "package_sha256": hashlib.sha256(self.cloud.package).hexdigest(),
            "dead_member_timeout_seconds": 10,
            # A busy test machine must not cause elections.
            "server_settings": {"heartbeat-interval": 500, "election-timeout": 5000},
        }
        self.running: dict[str, Machine] = {}
        self.apply()
        network.resolve("quorate-1.elb.example", GATEWAY)
        (work / "haproxy.cfg").write_text(HAPROXY)
        daemons.start("haproxy", "haproxy", "-db", "-f", work / "haproxy.cfg")

    def apply(self, **variables: object) -> None:
        [self.outputs] = self.module.outputs({**self.variables, **variables})

    def create(self) -> str:
        """Adds an instance to the emptiest zone, without running its boot script."""
        number = len(self.network.hosts)
        name = INSTANCE_NAMES[self.cloud.name].format(number)
        machine = self.running[name] = self.machines.boot(f"vm{number}")
        zone = min(ZONES[self.cloud.name], key=[i.zone for i in self.cloud.instances.values()].count)
        self.cloud.instances[machine.address] = Instance(name, zone, machine.address)
        use_own_hosts_file(machine)
        # Without these, installing the package neither indexes this system's package lists nor its manual pages.
        machine.run("rm", "-rf", "/var/lib/apt/lists", "/var/lib/man-db/auto-update")
        return name

    def disk(self, name: str) -> disks.Disk:
        """The data disk of an instance, which may have been deleted. It is blank at first."""
        if name not in self.disks:
            self.disks[name] = self.stack.enter_context(closing(disks.Disk(self.work / f"{name}.img")))
        return self.disks[name]

    def attach_data_disk(self, name: str) -> None:
        machine = self.running[name]
        volume = self.cloud.instances[machine.address].volume.replace("-", "")
        paths = {"aws": f"by-id/nvme-Amazon_Elastic_Block_Store_{volume}", "azure": "azure/scsi1/lun0"}
        self.disk(name).attach(machine, f"/dev/disk/{paths[self.cloud.name]}")

    def reboot(self, name: str) -> None:
        self.machines.reboot(self.running[name])
        use_own_hosts_file(self.running[name])

    def provision(self, name: str) -> None:
        """Runs the boot script, with every endpoint that it names overridden."""
        machine, script = self.running[name], self.outputs["boot_script"]
        endpoints = set(re.findall(r"^(\w+_URL)=", script, re.MULTILINE)) - {"PACKAGE_URL"}
        assert "METADATA_URL" in endpoints
        machine.path("/etc/default/quorate-node").write_text("".join(f"{key}={URL}\n" for key in endpoints))
        machine.path("/usr/local/bin/aws").write_text(AWS_WRAPPER)
        machine.path("/usr/local/bin/aws").chmod(0o755)
        machine.path("/root/boot.sh").write_text(script)
        machine.run("bash", "/root/boot.sh")

    def launch(self, count: int = 1) -> list[str]:
        names = [self.create() for _ in range(count)]
        for name in names:
            # An Azure instance asks for its data disk, and one on Google Cloud has only its boot disk.
            if self.cloud.name == "aws":
                self.attach_data_disk(name)
            self.provision(name)
        return names

    def crash(self, name: str) -> Machine:
        """Stops an instance abruptly. The cloud still lists it."""
        machine = self.running.pop(name)
        os.kill(machine.pid, signal.SIGKILL)
        run("ip", "-n", machine.name, "link", "set", "eth0", "down")
        return machine

    def delete(self, name: str) -> None:
        del self.cloud.instances[self.crash(name).address]

    @property
    def client_env(self) -> dict[str, str]:
        return {
            "QUORATE_ENDPOINTS": self.outputs["endpoint"],
            "QUORATE_CACERT": str(self.certs / "ca.crt"),
            "QUORATE_CERT": str(self.certs / "client.crt"),
            "QUORATE_KEY": str(self.certs / "client.key"),
            "QUORATE_COMMAND_TIMEOUT": "30s",
        }

    def cli(self, *args: Arg, check: bool = True, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a client command through the load balancer."""
        return run(QUORATE, *args, env=self.client_env, check=check, stdin=stdin)

    def probe(self, name: str, path: str) -> int:
        return http_get(f"http://{self.running[name].address}:2381/{path}")[0]

    def wait_for_cluster(self) -> None:
        """Waits until the members are exactly the running instances, and all are ready voters."""

        def complete() -> bool:
            members = json.loads(self.cli("member", "list", "-w", "json", check=False).stdout or "{}").get(
                "members", []
            )
            names = sorted(member.get("name", "") for member in members)
            return names == sorted(self.running) and all(self.probe(name, "readyz") == 200 for name in self.running)

        wait_for(f"a cluster of {list(self.running)}", complete, TIMEOUT)

    def assert_no_cluster_forms(self, names: list[str], reason: str) -> None:
        """Observes the instances for several times as long as forming a cluster takes, once all are running."""
        for name in names:
            wait_for(f"{name} to start", lambda name=name: self.probe(name, "livez") == 200, TIMEOUT)
            self.running[name].run("systemctl", "start", "quorate-node@peers")
            wait_for_journal(self.running[name], "quorate", reason)
        for _ in range(20):
            assert [self.probe(name, "readyz") for name in names] == [503] * len(names)
            assert [self.probe(name, "livez") for name in names] == [200] * len(names)
            time.sleep(1)

    def back_up(self, destination: Path) -> Path:
        """Runs the backup unit on every instance, as the timers do, and saves the one resulting upload."""
        self.cloud.uploads.clear()
        for machine in self.running.values():
            machine.run("systemctl", "start", "quorate-node@backup")
        # The real timers may fire too, and leadership may move between the instances' turns.
        assert 1 <= len(self.cloud.uploads) < len(self.running)
        destination.write_bytes(self.cloud.uploads[-1][1])
        return destination

    @property
    def operator_env(self) -> dict[str, str]:
        """Has `quorate` on the path, and cloud CLIs that only append their arguments to the file `calls`."""
        programs = self.work / "bin"
        if not programs.exists():
            programs.mkdir()
            (programs / "quorate").symlink_to(QUORATE)
            (self.work / "calls").touch()
            for name in ("aws", "az", "gcloud"):
                (programs / name).write_text(f'#!/bin/sh\necho "$*" >>{self.work}/calls\n')
                (programs / name).chmod(0o755)
        return {**self.client_env, "PATH": f"{programs}:{os.environ['PATH']}"}

    def deletions(self) -> list[str]:
        return re.findall(r"--instance(?:s|-id|-ids) (\S+)", (self.work / "calls").read_text())

    def replace_members(self) -> None:
        """Runs replace-members.sh and executes its requests, each of which must find a healthy cluster."""
        command = self.outputs["replace_command"]
        rollout = self.daemons.start("rollout", REPLACE_MEMBERS, 3, command, env=self.operator_env)
        for done, name in enumerate(sorted(self.running)):
            requested = wait_for("the next deletion", lambda done=done: self.deletions()[done:], TIMEOUT)
            assert requested == [name.removeprefix("quorate_")]
            assert [self.probe(member, "readyz") for member in self.running] == [200] * 3
            self.delete(name)
            self.launch()
        assert rollout.process.wait(TIMEOUT) == 0
        self.wait_for_cluster()


@pytest.fixture
def new_group(work: Path, network: Network, daemons: Daemons) -> Iterator[Callable[[str], Group]]:
    with ExitStack() as stack:
        yield lambda cloud: Group(cloud, work, network, daemons, stack)


def ca_secret(directory: Path) -> str:
    return (directory / "ca.crt").read_text() + (directory / "ca.key").read_text()


def use_own_hosts_file(machine: Machine) -> None:
    machine.run("umount", "/etc/hosts")


def is_on_data_disk(machine: Machine) -> bool:
    """Whether the running member sees a file system of its own at the data directory."""
    mounts = machine.run("findmnt", "--task", machine.unit("quorate", "MainPID"), "--types=ext4", check=False)
    return "/var/lib/quorate " in mounts.stdout


def wait_for_journal(machine: Machine, unit: str, text: str) -> None:
    wait_for(
        f"{unit} to log {text!r}", lambda: text in machine.run("journalctl", "--all", "--unit", unit).stdout, TIMEOUT
    )


def test_formatting() -> None:
    run("tofu", "fmt", "-check", "-diff", "-recursive", DEPLOY / "terraform", env={"CHECKPOINT_DISABLE": "1"})


@pytest.mark.tools(apt=["shellcheck"])
def test_replace_members_passes_shellcheck_and_rejects_bad_arguments() -> None:
    run("shellcheck", REPLACE_MEMBERS)
    for args in [(), ("3", ""), ("two", "true"), ("3", "true", "soon")]:
        result = run(REPLACE_MEMBERS, *args, check=False)
        assert result.returncode == 1 and "usage:" in result.stderr


@each_cloud
@pytest.mark.tools(apt=["shellcheck"])
def test_module_is_valid_and_passes_its_tests(cloud: str, work: Path) -> None:
    module = Module(cloud, work)
    assert "Warning" not in module.tofu("validate").stdout
    outputs = module.test()[0]
    script = outputs["boot_script"]
    embedded = re.findall(r"<<'END_OF_FILE'\n(#.*?)^END_OF_FILE$", script, re.MULTILINE | re.DOTALL)
    assert len(embedded) == 2
    assert (DEPLOY / "terraform/shared/cluster_snapshot.py").read_text() in script
    for text in [script, *embedded, outputs["replace_command"], outputs["unused_disks_command"]]:
        run("shellcheck", "--shell=bash", "-", stdin=text)


@each_cloud
@boots_machines
@pytest.mark.slow
def test_boot_script_forms_a_cluster_and_replacements_rejoin(
    cloud: str, new_group: Callable[[str], Group], work: Path
) -> None:
    group = new_group(cloud)
    first, *_ = group.launch(3)
    group.wait_for_cluster()
    group.cli("put", "greeting", "hello")
    group.cli("endpoint", "health", "--cluster")

    for name, machine in group.running.items():
        assert json.loads(machine.path("/etc/quorate.yaml").read_text())["zone"].endswith(
            group.cloud.instances[machine.address].zone
        )
        assert machine.unit("quorate", "User") == "quorate", name
        assert is_on_data_disk(machine) == (cloud != "gcp")
        for task in ("peers", "certificates", "backup"):
            assert machine.unit(f"quorate-node@{task}.timer", "ActiveState") == "active"
        key = (group.certs / "ca.key").read_text().splitlines()[2]
        assert not machine.run("grep", "-rlsF", "-Dskip", "-e", key, "/etc", "/run", "/var/tmp", check=False).stdout

    # Clients need a certificate, and a client's certificate does not open the peer port.
    address = group.running[first].address
    curl = ["curl", "--silent", "--max-time", "30", "--cacert", group.certs / "ca.crt"]
    identity = ["--cert", group.certs / "client.crt", "--key", group.certs / "client.key"]
    run(*curl, *identity, f"https://{address}:2379/version")
    assert run(*curl, f"https://{address}:2379/version", check=False).returncode != 0
    assert run(*curl, *identity, f"https://{address}:2380/version", check=False).returncode != 0

    # Large enough for an upload in several parts.
    for index in range(10):
        group.cli("put", f"large{index}", stdin=os.urandom(500_000).hex())
    status = run(QUORATE, "snapshot", "status", group.back_up(work / "backup.db"), "-w", "json")
    assert json.loads(status.stdout)["totalKey"] >= 11

    group.apply(initial_cluster_state="existing")
    group.delete(first)
    group.launch()
    group.wait_for_cluster()

    group.replace_members()
    assert group.cli("get", "greeting", "--print-value-only").stdout == "hello\n"


@on_aws
@boots_machines
@pytest.mark.slow
def test_data_outlives_the_instances(new_group: Callable[[str], Group]) -> None:
    group = new_group("aws")
    old = group.launch(3)
    group.wait_for_cluster()
    group.cli("put", "greeting", "hello")

    # All instances are stopped and started, and one of them comes back without its disk.
    diskless = group.running[old[0]]
    disks.detach_at_next_boot(diskless)
    for machine in group.running.values():
        machine.run("systemctl", "stop", "--no-block", "quorate")
    for name in old:
        group.reboot(name)
    wait_for_journal(diskless, "quorate", "Dependency failed")
    assert diskless.run("systemctl", "start", "quorate", check=False).returncode != 0
    assert "not mounted" in diskless.run("quorate-node", "restore", "/etc/passwd", check=False).stderr
    assert not list(diskless.path("/var/lib/quorate").iterdir())
    wait_for("a quorum", lambda: all(group.probe(name, "readyz") == 200 for name in old[1:]), TIMEOUT)
    group.attach_data_disk(old[0])
    diskless.run("systemctl", "start", "quorate")
    group.wait_for_cluster()
    wait_for("the load balancer", lambda: group.cli("get", "greeting", check=False).returncode == 0)
    group.cli("keyspace", "create", "orders")
    group.cli("--keyspace=orders", "put", "order", "1")
    group.cli("put", "last", "write")

    # All instances are deleted. Their replacements have other names and addresses, and adopt the old disks.
    for name in old:
        group.delete(name)
    group.apply(initial_cluster_state="existing")
    new = group.launch(3)
    for name, predecessor in zip(new, old, strict=True):
        machine = group.running[name]
        wait_for(f"{name} to start", lambda name=name: group.probe(name, "livez") == 200, TIMEOUT)
        assert "not a block device" in machine.run("quorate-node", "adopt", "/etc/passwd", check=False).stderr
        machine.run("quorate-node", "adopt", group.disk(predecessor).attach(machine, "/dev/xvdg"))
        assert "this member has data" in machine.run("quorate-node", "adopt", "/dev/xvdg", check=False).stderr
        assert machine.run("findmnt", "/dev/xvdg", check=False).returncode == 1
    group.wait_for_cluster()
    wait_for("the keyspace", lambda: group.cli("--keyspace=orders", "get", "order", check=False).returncode == 0)
    assert group.cli("--keyspace=orders", "get", "order", "--print-value-only").stdout == "1\n"
    assert group.cli("get", "", "--prefix", "--print-value-only").stdout == "hello\nwrite\n"
    assert all(is_on_data_disk(machine) for machine in group.running.values())


@on_aws
@boots_machines
@pytest.mark.slow
def test_setup_waits_for_its_disk_and_formats_only_a_blank_one(new_group: Callable[[str], Group], work: Path) -> None:
    group = new_group("aws")
    name = group.create()
    machine, device = group.running[name], group.disk(name).device
    (work / "files").mkdir()
    (work / "files/precious").write_text("data")
    run("mkfs.ext4", "-q", "-b", 4096, "-L", "other", "-d", work / "files", device)

    def assert_refused(reason: str) -> None:
        wait_for_journal(machine, "quorate-setup", reason)
        assert machine.unit("quorate", "ActiveState") == "inactive"
        assert not machine.path("/var/lib/quorate").exists()

    group.provision(name)
    assert_refused("waiting for the data disk")
    group.attach_data_disk(name)
    assert_refused("is not blank")
    run("dd", "if=/dev/zero", f"of={device}", "bs=4096", "count=1", "conv=fsync")
    assert_refused("damaged file system")

    # Once it is repaired and has Quorate's label, the disk is used as it is.
    machine.run("systemctl", "stop", "quorate-setup")
    assert run("e2fsck", "-y", "-b", 32768, "-B", 4096, device, check=False).returncode <= 1
    run("e2label", device, "quorate")
    machine.run("systemctl", "start", "quorate-setup")
    assert machine.path("/var/lib/quorate/precious").read_text() == "data"


@on_gcp
@boots_machines
@pytest.mark.slow
def test_cluster_grows_to_five_and_shrinks_to_three(new_group: Callable[[str], Group]) -> None:
    group = new_group("gcp")
    # With this timeout, the first replacement is ready before its predecessor counts as dead.
    group.apply(dead_member_timeout_seconds=600)
    *surplus, _ = group.launch(3)
    group.wait_for_cluster()
    group.cli("put", "greeting", "hello")

    group.apply(cluster_size=5, initial_cluster_state="existing", dead_member_timeout_seconds=600)
    group.launch(2)
    group.wait_for_cluster()

    for name in surplus:
        group.delete(name)
    group.apply(initial_cluster_state="existing")
    wait_for("a leader", lambda: any(group.probe(name, "leader") == 200 for name in group.running))
    wait_for("the load balancer", lambda: group.cli("get", "greeting", check=False).returncode == 0)
    group.cli("member", "scale-down", 3, "--keep", ",".join(group.running))
    group.wait_for_cluster()
    group.replace_members()
    assert group.cli("get", "greeting", "--print-value-only").stdout == "hello\n"


@on_gcp
@boots_machines
@pytest.mark.slow
def test_lost_cluster_is_not_replaced_by_an_empty_one_and_can_be_restored(
    new_group: Callable[[str], Group], work: Path
) -> None:
    group = new_group("gcp")
    *lost, survivor = group.launch(3)
    group.wait_for_cluster()
    group.cli("put", "greeting", "hello")
    (work / "password").write_text("secret")
    group.cli("keyspace", "create", "orders", f"--root-password-file={work}/password")
    in_orders = ("--keyspace=orders", "--user=root:secret")
    group.cli(*in_orders, "put", "order", "1")
    backup = group.back_up(work / "backup.tar")
    rejected = group.running[survivor].run(
        "quorate-node", "restore", group.running[survivor].upload(backup, "/root/backup.db"), check=False
    )
    assert rejected.returncode == 1 and "this member has data" in rejected.stderr

    # Without quorum, the survivor passes the check that auto-healing uses, and a rollout deletes nothing.
    for name in lost:
        group.delete(name)
    wait_for("the loss of quorum", lambda: group.probe(survivor, "readyz") == 503)
    assert group.probe(survivor, "livez") == 200
    rollout = run(REPLACE_MEMBERS, 3, group.outputs["replace_command"], env=group.operator_env, check=False)
    assert rollout.returncode == 1 and "nothing was replaced" in rollout.stderr and not group.deletions()

    # Even enough empty instances for a cluster wait while the cloud lists one that they cannot reach.
    unreachable = group.crash(survivor)
    group.assert_no_cluster_forms(group.launch(3), "only when every address responds")

    # With initial_cluster_state = "existing", they wait even when nothing is left of the cluster.
    for name in list(group.running):
        group.delete(name)
    del group.cloud.instances[unreachable.address]
    group.apply(initial_cluster_state="existing")
    names = group.launch(3)
    group.assert_no_cluster_forms(names, "--initial-cluster-state existing")

    machine = group.running[names[0]]
    assert machine.run("quorate-node", "restore", "/etc/passwd", check=False).returncode != 0
    assert group.probe(names[0], "livez") == 200
    machine.run("quorate-node", "restore", machine.upload(backup, "/root/backup.tar"))
    group.wait_for_cluster()
    assert group.cli(*in_orders, "get", "order").stdout == "order\n1\n"
    assert group.cli("get", "greeting", "--print-value-only").stdout == "hello\n"


@on_gcp
@boots_machines
@pytest.mark.slow
def test_instances_recover_from_boot_failures_and_reboots(new_group: Callable[[str], Group], work: Path) -> None:
    group = new_group("gcp")
    cloud = group.cloud
    url = f"{URL}/packages/it's-$(false)-${{x}}-`false`.deb?a=1&b=[2]"
    group.apply(package_url=url, dns_names=["db.example"])
    package, secret = cloud.package, cloud.secret
    cloud.package, cloud.secret = package + b"\0", (group.certs / "ca.crt").read_text()
    stillborn = group.create()
    [name] = group.launch()
    machine = group.running[name]

    wait_for_journal(machine, "quorate-setup", "but package_sha256 is")
    assert not machine.path("/usr/bin/quorate").exists()
    assert machine.run("bash", "-c", 'source /etc/quorate/node.env; printf %s "$PACKAGE_URL"').stdout == url
    cloud.package = package
    wait_for_journal(machine, "quorate-setup", "the secret must hold ca.crt and ca.key")
    cloud.secret = secret

    # An instance that is listed but never boots delays the cluster only until the cloud deletes it.
    group.assert_no_cluster_forms([name, *group.launch(2)], "only when every address responds")
    group.delete(stillborn)
    group.wait_for_cluster()
    group.cli("put", "greeting", "hello")
    assert json.loads(machine.path("/etc/quorate.yaml").read_text())["election-timeout"] == 5000

    def served_certificate() -> str:
        command = ["openssl", "s_client", "-connect", f"{machine.address}:2379", "-CAfile", group.certs / "ca.crt"]
        identity = ["-cert", group.certs / "client.crt", "-key", group.certs / "client.key"]
        handshake = run(*command, *identity, "-verify_hostname", "db.example", "-verify_return_error").stdout
        return run("openssl", "x509", "-noout", "-fingerprint", stdin=handshake).stdout

    before = served_certificate()
    machine.run("systemctl", "start", "quorate-node@certificates")
    wait_for("the renewed certificate", lambda: served_certificate() != before)

    run(QUORATE, "cert", "init", "--dir", work / "other")
    cloud.secret = ca_secret(work / "other")
    installed = machine.path("/etc/quorate/member.pem").read_text()
    assert "different CA" in machine.run("quorate-node", "certificates", check=False).stderr
    assert machine.path("/etc/quorate/member.pem").read_text() == installed

    # While the cloud's APIs reject it, an instance keeps its peers and its identity, even across a reboot.
    members = group.cli("member", "list").stdout
    del cloud.instances[machine.address]
    assert machine.run("quorate-node", "peers", check=False).returncode != 0
    assert machine.path("/etc/hosts").read_text().count("peers.quorate.internal") >= 3
    group.reboot(name)
    group.provision(name)
    group.wait_for_cluster()
    assert group.cli("member", "list").stdout == members
    assert group.cli("get", "greeting", "--print-value-only").stdout == "hello\n"


@boots_machines
@pytest.mark.slow
@pytest.mark.tools(conda=[PROVIDERS["aws"], MINIO])
def test_lost_cluster_is_recovered_from_its_encrypted_archive(
    protection: Protection, new_group: Callable[[str], Group], work: Path
) -> None:
    group = new_group("aws")
    group.cloud.encryption_key = protection.key
    key_secret = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:quorate-key-AbCdEf"
    group.variables |= {"continuous_backup": True, "encryption_key_secret_arn": key_secret}

    def launch(state: str) -> list[str]:
        """The members use MinIO and its credentials instead of S3 and the instance's identity."""
        group.apply(initial_cluster_state=state)
        assert group.outputs["archive_url"] == "s3://examplebackups-archive"
        script = group.outputs["boot_script"].replace(group.outputs["archive_url"], protection.url)
        assert "SERVER_ENV='AWS_REGION=eu-west-1'" in script
        group.outputs["boot_script"] = script.replace(
            "'AWS_REGION=eu-west-1'", shlex.quote(protection.env_file.read_text())
        )
        return group.launch(3)

    lost = launch("new")
    group.wait_for_cluster()
    revision = json.loads(group.cli("put", "greeting", "confidential", "-w", "json").stdout)["header"]["revision"]
    group.cli("del", "greeting")
    protection.assert_in_use()
    protection.store.wait_for_revision(revision + 1)
    assert b"confidential" not in group.back_up(work / "backup.db").read_bytes()
    for name in lost:
        search = ("grep", "-rlsF", "-Dskip", "-e", protection.key, "-e", "confidential", "/etc", "/var/lib/quorate")
        assert not group.running[name].run(*search, check=False).stdout
        group.delete(name)

    first, *_ = launch("existing")
    wait_for(f"{first} to start", lambda: group.probe(first, "livez") == 200, TIMEOUT)
    group.running[first].run("quorate-node", "recover", "--to-revision", revision)
    group.wait_for_cluster()
    assert group.cli("get", "greeting", "--print-value-only").stdout == "confidential\n"
