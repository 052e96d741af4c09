"""deploy/ansible, run by real Ansible over SSH and sudo against hosts that run systemd."""

import json
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from harness import DEPLOY, QUORATE, declared
from harness.machines import Machine, Machines
from harness.object_stores import MINIO
from harness.packaged import (
    APT,
    DEB,
    TARBALL,
    Certificates,
    assert_secrets_are_private,
    installed_version,
    invocation,
    packaged_version,
    replace_binary,
)
from harness.previous_release import APT as PREVIOUS_APT
from harness.previous_release import PreviousRelease
from harness.process import run, wait_for

NAMES = ["db1", "db2", "db3"]
HOST_TOOLS = [*APT, "ansible-core", "openssh-client", "openssh-server", "python3-apt", "sudo"]


def environment(work: Path) -> dict[str, str]:
    """Keeps Ansible's state out of the home directory."""
    return {"LC_ALL": "C.UTF-8", "ANSIBLE_HOME": f"{work}/ansible", "XDG_CACHE_HOME": f"{work}/cache"}


class Site:
    """A control node and three hosts. db3 installs the tarball, and the others the Debian package."""

    def __init__(self, machines: Machines, work: Path) -> None:
        self.work = work
        self.certs = Certificates(work / "certs", [*NAMES, "10.77.0.12"])
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", work / "id")
        self.hosts = [self._boot(machines, name) for name in NAMES]
        self.inventory = {
            "hosts": {
                "db1": {"quorate_zone": "a"},
                "db2": {"quorate_zone": "b", "quorate_address": "10.77.0.12"},
                "db3": {"quorate_zone": "c", "quorate_package": str(TARBALL)},
            },
            "vars": {
                "ansible_user": "operator1",
                "ansible_ssh_private_key_file": str(work / "id"),
                "ansible_python_interpreter": "/usr/bin/python3",
                "quorate_package": str(DEB),
                "quorate_certs_dir": str(self.certs.directory),
                "quorate_backup_dir": str(work / "my backups"),
                # The gate must not depend on the speed of the machine that runs the test.
                "quorate_health_options": ["--warning-fsync=1m", "--critical-fsync=2m", "--command-timeout=20s"],
            },
        }

    def _boot(self, machines: Machines, name: str) -> Machine:
        host = machines.boot(name)
        host.run("useradd", "--create-home", "operator1")
        host.upload(self.work / "id.pub", "/home/operator1/.ssh/authorized_keys")
        host.path("/etc/sudoers.d/operator1").write_text("operator1 ALL=(ALL) NOPASSWD: ALL\n")
        host.run("systemctl", "start", "ssh")
        return host

    def play(self, playbook: str | Path, *options: str, succeeds: bool = True, **variables) -> str:
        (self.work / "inventory.json").write_text(json.dumps({"quorate": self.inventory}))
        ssh = f"-F none -o UserKnownHostsFile={self.work}/known_hosts -o StrictHostKeyChecking=accept-new"
        result = run(
            *("ansible-playbook", "--inventory", self.work / "inventory.json", DEPLOY / "ansible" / playbook),
            *("--extra-vars", json.dumps(variables), *options),
            env={
                **environment(self.work),
                "PATH": f"{QUORATE.parent}:{os.environ['PATH']}",
                "ANSIBLE_SSH_ARGS": f"{ssh} -o ControlMaster=auto -o ControlPersist=600",
                "ANSIBLE_SSH_CONTROL_PATH_DIR": f"{self.work}/ssh",
                "ANSIBLE_PIPELINING": "true",
                "ANSIBLE_TIMEOUT": "120",
            },
            check=False,
            timeout=1200,
        )
        output = result.stdout + result.stderr
        assert (result.returncode == 0) == succeeds, output
        return output

    def invocations(self) -> list[str]:
        return [invocation(host) for host in self.hosts]

    def assert_restarted_one_at_a_time(self, before: list[str]) -> None:
        """Each member was ready again before the next one stopped. The hosts share the kernel's monotonic clock."""
        assert not set(before) & set(self.invocations())
        events = ("ActiveExitTimestampMonotonic", "ActiveEnterTimestampMonotonic")
        times = [int(host.unit("quorate", event)) for host in self.hosts for event in events]
        assert times[0] > 0
        assert times == sorted(times)


def changes(output: str) -> list[int]:
    """The number of changed tasks on each host."""
    return [int(count) for count in re.findall(r"^db\d +: ok=\d+ +changed=(\d+)", output, re.MULTILINE)]


@pytest.fixture
def site(network, work) -> Iterator[Site]:
    with closing(Machines(network)) as machines:
        yield Site(machines, work)


@pytest.mark.tools(apt=["ansible-core", "ansible-lint"])
def test_lint(work):
    project = shutil.copytree(DEPLOY / "ansible", work / "project")
    run("ansible-lint", "--offline", "--strict", "--profile=production", cwd=project, env=environment(work))


@pytest.mark.slow
@pytest.mark.tools(apt=HOST_TOOLS)
def test_install_and_reconfigure(site):
    first, _, last = site.hosts
    # With one fork, each task visits the hosts one after another.
    site.play("install.yml", "--forks=1")

    wait_for("three voters", lambda: site.certs.voters(first) == NAMES)
    site.certs.cli(first, "put", "key", "value")
    for host in site.hosts:
        assert site.certs.get(host, "key") == "value"
        assert host.unit("quorate", "UnitFileState") == "enabled"
        site.certs.assert_secured(host)

    before = site.invocations()
    assert changes(site.play("install.yml")) == [0, 0, 0]
    assert "unknown key log-levle" in site.play("install.yml", succeeds=False, quorate_settings={"log-levle": "warn"})
    assert "log-levle" not in last.path("/etc/quorate.yaml").read_text()
    assert site.invocations() == before

    settings = {"initial-cluster-token": 'a: "b" # c'}
    site.play("install.yml", quorate_settings=settings)
    assert settings.items() <= yaml.safe_load(last.path("/etc/quorate.yaml").read_text()).items()
    site.assert_restarted_one_at_a_time(before)

    # A run that was interrupted after it had installed a package leaves the same behind.
    before = site.invocations()
    replace_binary(first)
    site.play("install.yml", quorate_settings=settings)
    assert [old != new for old, new in zip(before, site.invocations(), strict=True)] == [True, False, False]


@pytest.mark.slow
@pytest.mark.tools(apt=[*HOST_TOOLS, *PREVIOUS_APT])
def test_rolling_upgrade_from_the_previous_release(site, work):
    first, _, last = site.hosts
    del site.inventory["hosts"]["db3"]["quorate_package"]
    previous = PreviousRelease(work)
    site.play(previous.source / "deploy/ansible/install.yml", quorate_package=str(previous.deb))
    assert all(map(previous.is_running_on, site.hosts))
    site.certs.cli(first, "put", "key", "value")

    # Restarting a member while another is down would lose the quorum.
    last.run("systemctl", "stop", "quorate")
    before = site.invocations()
    assert "member db3 is down" in site.play("upgrade.yml", succeeds=False, quorate_wait_seconds=2)
    assert site.invocations() == before
    assert [installed_version(host) for host in site.hosts] == [previous.version] * 3

    last.run("systemctl", "start", "quorate")
    before = site.invocations()
    site.play("upgrade.yml")
    assert [installed_version(host) for host in site.hosts] == [packaged_version()] * 3
    assert not any(map(previous.is_running_on, site.hosts))
    site.assert_restarted_one_at_a_time(before)
    assert [site.certs.get(host, "key") for host in site.hosts] == ["value"] * 3
    site.certs.cli(last, "put", "key", "new")
    assert changes(site.play("upgrade.yml")) == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.tools(apt=HOST_TOOLS)
def test_backup_and_restore(site, work):
    first, second, last = site.hosts
    site.play("install.yml")
    site.certs.cli(first, "put", "key", "saved")
    plain = work / "plain.db"
    site.certs.cli(first, "snapshot", "save", plain)
    (work / "password").write_text("secret")
    site.certs.cli(first, "keyspace", "create", "orders", "--quota=1GiB", f"--root-password-file={work}/password")
    in_orders = ("--keyspace=orders", "--user=root:secret")
    site.certs.cli(first, *in_orders, "put", "order", "1")

    first.run("systemctl", "stop", "quorate")
    site.play("backup.yml")
    (snapshot,) = (work / "my backups").iterdir()
    site.certs.cli(second, "put", "key", "overwritten")

    before = site.invocations()
    truncated = work / "truncated.db"
    truncated.write_bytes(snapshot.read_bytes()[:5000])
    # A failure on one host must not stop the others.
    site.inventory["vars"]["quorate_snapshot"] = str(snapshot)
    site.inventory["hosts"]["db3"]["quorate_snapshot"] = str(truncated)
    assert re.search(r"fatal: \[db3\].*unexpected end of data", site.play("restore.yml", succeeds=False))
    limited = site.play("restore.yml", "--limit=db2", succeeds=False, quorate_snapshot=str(snapshot))
    assert "must include every host" in limited
    dropping = site.play("restore.yml", succeeds=False, quorate_snapshot=str(plain))
    assert "no snapshot of these keyspaces: orders" in dropping
    assert site.invocations() == before
    assert site.certs.get(second, "key") == "overwritten"

    # One member is stopped, one is running and one has lost its disk.
    last.run("systemctl", "stop", "quorate")
    last.run("rm", "--recursive", "/var/lib/quorate")
    site.play("restore.yml", quorate_snapshot=str(snapshot))

    assert site.certs.voters(first) == NAMES
    assert [site.certs.get(host, "key") for host in site.hosts] == ["saved"] * 3
    assert site.certs.cli(last, *in_orders, "get", "order").stdout == "order\n1\n"
    assert "1.00 GiB" in site.certs.cli(last, "keyspace", "status", "orders").stdout
    site.certs.cli(last, "put", "key", "new")
    assert list(second.path("/var/lib/quorate").glob("replaced-*"))
    assert not [path for host in site.hosts for path in host.path("/var/tmp").glob("quorate-*.*")]
    assert changes(site.play("install.yml")) == [0, 0, 0]

    site.play("restore.yml", quorate_snapshot=str(plain), quorate_skip_keyspaces=["orders"])
    assert site.certs.get(last, "key") == "saved"
    assert "orders" not in site.certs.cli(last, "keyspace", "list").stdout


@pytest.mark.slow
@pytest.mark.tools(apt=HOST_TOOLS, conda=[MINIO])
def test_continuous_backup_and_encryption(protection, site, work):
    first, _, last = site.hosts
    site.inventory["vars"] |= {
        "quorate_backup_url": protection.url,
        "quorate_backup_credentials": protection.credentials,
        "quorate_encryption_key": protection.key,
    }
    protection.assert_no_secret_in(site.play("install.yml", "--diff", "--verbose"))
    protection.assert_in_use()
    assert_secrets_are_private(last)

    site.certs.cli(first, "put", "key", "confidential")
    site.play("backup.yml")
    (snapshot,) = (work / "my backups").iterdir()
    assert b"confidential" not in snapshot.read_bytes()
    site.certs.cli(first, "del", "key")
    old_key = protection.rotate()
    site.inventory["vars"] |= {"quorate_encryption_key": protection.key, "quorate_encryption_old_key": old_key}
    site.play("restore.yml", quorate_snapshot=str(snapshot))
    assert site.certs.get(last, "key") == "confidential"
    assert last.run("grep", "-rl", "confidential", "/var/lib/quorate", check=False).returncode == 1


@pytest.mark.slow
@pytest.mark.tools(apt=HOST_TOOLS)
def test_the_declared_file_is_applied_once(site, work):
    first, _, last = site.hosts
    file = work / "my cluster.yaml"
    file.write_text(declared.CONTENT)
    site.inventory["vars"] |= {"quorate_apply_file": str(file), "quorate_apply_secrets": declared.SECRETS}
    assert "confidential" not in site.play("install.yml", "--diff", "--verbose")
    declared.assert_applied(site.certs, last)
    assert sum(changes(site.play("apply.yml"))) == 0

    site.certs.cli(first, "role", "add", "stray")
    for options, changed in [(["--check"], 1), ([], 1), ([], 0)]:
        assert sum(changes(site.play("apply.yml", *options, quorate_apply_options=["--prune"]))) == changed

    file.write_text("usres: []")
    assert "my cluster.yaml:1: unknown key usres" in site.play("apply.yml", succeeds=False)
    assert not list(first.path("/run").glob("quorate-apply.*"))
