"""deploy/puppet, applied by real Puppet on hosts that run systemd."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing

import pytest
import yaml

from harness import DEPLOY, declared
from harness.machines import Machine, Machines
from harness.object_stores import MINIO
from harness.packaged import (
    APT,
    DEB,
    Certificates,
    assert_secrets_are_private,
    installed_version,
    invocation,
    packaged_version,
)
from harness.previous_release import APT as PREVIOUS_APT
from harness.previous_release import PreviousRelease
from harness.process import run, wait_for

pytestmark = pytest.mark.tools(apt=[*APT, "puppet-agent", "puppet-lint"])

MODULE = DEPLOY / "puppet/quorate"
# The exit codes of --detailed-exitcodes.
UNCHANGED, INVALID, CHANGED, FAILED = 0, 1, 2, 4

HIERA = {"version": 5, "hierarchy": [{"name": "test", "data_hash": "json_data", "datadir": ".", "path": "data.json"}]}
# These facts query cloud metadata services.
FACTER = 'facts : { blocklist : ["EC2", "GCE", "az_metadata", "cloud"] }'


@pytest.fixture
def machines(network) -> Iterator[Machines]:
    with closing(Machines(network)) as booted:
        yield booted


def boot(machines: Machines, name: str) -> Machine:
    host = machines.boot(name)
    host.upload(MODULE, "/root/modules/quorate")
    host.upload(DEB, "/root/quorate.deb")
    host.path("/root/hiera.yaml").write_text(json.dumps(HIERA))
    host.path("/etc/facter").mkdir(exist_ok=True)
    host.path("/etc/facter/facter.conf").write_text(FACTER)
    return host


def apply(host: Machine, certs: Certificates, expected: int, **parameters) -> subprocess.CompletedProcess[str]:
    parameters = {
        "package_source": "/root/quorate.deb",
        "ca_cert": certs.read("ca.crt"),
        "member_cert": certs.read("member.crt"),
        "member_key": certs.read("member.key"),
        **parameters,
    }
    data = {f"quorate::{name}": value for name, value in parameters.items()}
    secrets = ("member_key", "backup_credentials", "encryption_key", "encryption_old_key")
    secrets += ("apply_secrets", "client_key")
    data["lookup_options"] = {f"quorate::{name}": {"convert_to": "Sensitive"} for name in secrets if name in parameters}
    host.path("/root/data.json").write_text(json.dumps(data))
    result = host.run(
        *("puppet", "apply", "--detailed-exitcodes", "--strict=error", "--strict_variables", "--show_diff"),
        *("--color=false", "--modulepath=/root/modules", "--hiera_config=/root/hiera.yaml", "-e", "include quorate"),
        check=False,
    )
    assert result.returncode == expected, result.stdout + result.stderr
    assert certs.read("member.key").splitlines()[1] not in result.stdout + result.stderr
    return result


def repack(host: Machine) -> str:
    """Makes a package with a later version, and returns its path."""
    host.run("dpkg-deb", "--raw-extract", "/root/quorate.deb", "/root/next")
    host.run("sed", "--in-place", "/^Version:/s/$/+next/", "/root/next/DEBIAN/control")
    host.run("dpkg-deb", "-Znone", "--build", "/root/next", "/root/next.deb")
    return "/root/next.deb"


@pytest.mark.tools(apt=["shellcheck"])
def test_lint():
    run("puppet-lint", "--fail-on-warnings", MODULE)
    run("shellcheck", MODULE / "files/needs-restart.sh")


def test_apply_gives_a_serving_member_and_then_changes_nothing(machines, work):
    host, certs = boot(machines, "db1"), Certificates(work / "certs", ["db1"])

    apply(host, certs, CHANGED, peers=["db1"], cluster_size=1)

    host.wait_active("quorate")
    certs.cli(host, "put", "key", "value")
    assert certs.get(host, "key") == "value"
    certs.assert_secured(host)
    assert host.unit("quorate", "UnitFileState") == "enabled"
    before = invocation(host)
    apply(host, certs, UNCHANGED, peers=["db1"], cluster_size=1)
    assert invocation(host) == before


@pytest.mark.slow
def test_hosts_applied_one_after_another_form_a_cluster(machines, work):
    names = ["db1", "db2", "db3"]
    hosts, certs = [boot(machines, name) for name in names], Certificates(work / "certs", names)

    # A member that waits for the others counts as running, and takes a corrected configuration.
    apply(hosts[0], certs, CHANGED, peers=["db1", "db2", "typo"])
    apply(hosts[0], certs, UNCHANGED, peers=["db1", "db2", "typo"])
    assert hosts[0].unit("quorate", "ActiveState") == "activating"
    for host in hosts:
        apply(host, certs, CHANGED, peers=names, zone=f"zone-{host.name}")

    for host in hosts:
        host.wait_active("quorate")
    wait_for("three voters", lambda: certs.voters(hosts[0]) == names)
    certs.cli(hosts[0], "put", "key", "value")
    assert certs.get(hosts[2], "key") == "value"


@pytest.mark.slow
def test_changes_restart_the_member_and_bad_ones_change_nothing(machines, work):
    host, certs = boot(machines, "db1"), Certificates(work / "certs", ["db1"])
    single = {"peers": ["db1"], "cluster_size": 1}
    config = host.path("/etc/quorate.yaml")
    apply(host, certs, CHANGED, **single)
    host.wait_active("quorate")
    certs.cli(host, "put", "key", "value")
    before, content = invocation(host), config.read_text()

    assert "Quorate::Host" in apply(host, certs, INVALID, peers=["https://db1:2380"]).stderr
    assert "unknown key log-levle" in apply(host, certs, FAILED, **single, settings={"log-levle": "warn"}).stderr
    assert (invocation(host), config.read_text()) == (before, content)

    settings = {"initial-cluster-token": 'a: "b" # c'}
    apply(host, certs, CHANGED, **single, settings=settings, restart_on_change=False)
    assert settings.items() <= yaml.safe_load(config.read_text()).items()
    assert invocation(host) == before

    apply(host, certs, CHANGED, **single, settings={"log-level": "warn"})
    wait_for("a restart", lambda: invocation(host) != before)
    host.wait_active("quorate")
    assert certs.get(host, "key") == "value"

    # A run that fails on a setting has already changed other files. The next one changes none, and still restarts.
    single["settings"] = {"log-level": "warn"}
    for change in ({"backup_credentials": {"AWS_REGION": "a"}}, {}, {"package_source": repack(host)}):
        before = invocation(host)
        apply(host, certs, CHANGED | FAILED, **single | change | {"settings": {"log-levle": "warn"}})
        assert invocation(host) == before
        apply(host, certs, CHANGED, **single | change)
        wait_for("a restart", lambda before=before: invocation(host) != before)
        host.wait_active("quorate")
    apply(host, certs, UNCHANGED, **single | change)


@pytest.mark.slow
@pytest.mark.tools(apt=PREVIOUS_APT)
def test_upgrade_from_the_previous_release(machines, work):
    host, certs, previous = boot(machines, "db1"), Certificates(work / "certs", ["db1"]), PreviousRelease(work)
    single = {"peers": ["db1"], "cluster_size": 1}
    host.upload(previous.deb, "/root/quorate.deb")
    apply(host, certs, CHANGED, **single)
    host.wait_active("quorate")
    assert previous.is_running_on(host)
    certs.cli(host, "put", "key", "value")
    before = invocation(host)

    host.upload(DEB, "/root/quorate.deb")
    apply(host, certs, CHANGED, **single)
    assert installed_version(host) == packaged_version() != previous.version
    wait_for("a restart", lambda: invocation(host) != before)
    host.wait_active("quorate")
    assert not previous.is_running_on(host)
    assert certs.get(host, "key") == "value"


@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_backup_and_encryption(protection, machines, work):
    host, certs = boot(machines, "db1"), Certificates(work / "certs", ["db1"])
    parameters = {"peers": ["db1"], "cluster_size": 1, "encryption_key": protection.key}
    backup = {"backup_url": protection.url, "backup_retention": "48h", "backup_credentials": protection.credentials}

    result = apply(host, certs, CHANGED, **parameters, **backup)
    protection.assert_no_secret_in(result.stdout + result.stderr)
    protection.assert_in_use()
    assert yaml.safe_load(host.path("/etc/quorate.yaml").read_text())["backup-retention"] == "48h"
    assert_secrets_are_private(host)
    apply(host, certs, UNCHANGED, **parameters, **backup)

    # This run turns the backup off and rotates the key.
    certs.cli(host, "put", "key", "value")
    before, old_key = invocation(host), protection.rotate()
    apply(host, certs, CHANGED, **parameters | {"encryption_key": protection.key, "encryption_old_key": old_key})
    wait_for("a restart", lambda: invocation(host) != before)
    host.wait_active("quorate")
    assert certs.get(host, "key") == "value"
    assert "backup" not in host.path("/etc/quorate.yaml").read_text()
    assert not host.path("/etc/quorate.env").exists()


@pytest.mark.slow
def test_the_declared_file_waits_for_the_cluster_and_is_applied_once(machines, work):
    host, certs = boot(machines, "db1"), Certificates(work / "certs", ["db1"])
    file = {"apply_content": declared.CONTENT, "apply_secrets": declared.SECRETS, "apply_options": ["--prune"]}
    assert "needs client_cert" in apply(host, certs, INVALID, peers=["db1"], **file).stderr
    file |= {"client_cert": certs.read("client.crt"), "client_key": certs.read("client.key")}

    # The other hosts are still to come, which is not a failure.
    early = apply(host, certs, CHANGED, peers=["db1", "db2", "db3"], apply_wait_seconds=1, **file)
    assert "Exec[quorate apply]" not in early.stdout
    assert "confidential" not in early.stdout + early.stderr

    parameters = {"peers": ["db1"], "cluster_size": 1, "apply_wait_seconds": 120, **file}
    assert "+ keyspace team-a" in apply(host, certs, CHANGED, **parameters).stdout
    declared.assert_applied(certs, host)
    declared.assert_files_are_private(host)
    apply(host, certs, UNCHANGED, **parameters)

    certs.cli(host, "role", "add", "stray")
    assert "- default: role stray" in apply(host, certs, CHANGED, **parameters).stdout
    assert (
        "unknown key usres"
        in apply(host, certs, CHANGED | FAILED, **parameters | {"apply_content": "usres: []"}).stdout
    )
