"""The Debian package and the systemd unit, under real systemd."""

import re
from collections.abc import Iterator
from contextlib import closing

import pytest

from harness.licenses import assert_licenses
from harness.machines import Machine, Machines
from harness.object_stores import MINIO
from harness.packaged import APT, DEB, installed_version, invocation, packaged_version
from harness.previous_release import APT as PREVIOUS_APT
from harness.previous_release import PreviousRelease
from harness.process import run, wait_for

pytestmark = pytest.mark.tools(apt=APT)


@pytest.fixture
def machines(network) -> Iterator[Machines]:
    with closing(Machines(network)) as booted:
        yield booted


@pytest.fixture
def host(machines) -> Machine:
    host = machines.boot("db1")
    host.run("dpkg", "--install", host.upload(DEB, "/root/quorate.deb"))
    return host


def get(host: Machine, key: str) -> str:
    return host.run("quorate", "--command-timeout=60s", "get", key, "--print-value-only").stdout.strip()


@pytest.mark.slow
@pytest.mark.tools(apt=["lintian"])
def test_lintian():
    run("lintian", "--fail-on", "error,warning", DEB, timeout=900)


def test_the_package_holds_the_third_party_licences(work):
    run("dpkg-deb", "--extract", DEB, work)
    assert_licenses(work / "usr")


def test_install_serve_reboot_and_purge(machines, host):
    assert (host.unit("quorate", "ActiveState"), host.unit("quorate", "UnitFileState")) == ("inactive", "disabled")
    verified = host.run("systemd-analyze", "verify", "--man=no", "quorate.service")
    assert "quorate" not in verified.stdout + verified.stderr

    # With Type=notify, the member serves by the time this returns.
    host.run("systemctl", "enable", "--now", "quorate")
    host.run("quorate", "--command-timeout=60s", "put", "key", "value")
    assert host.run("ps", "-o", "user=", host.unit("quorate", "MainPID")).stdout.strip() == "quorate"
    assert host.run("stat", "--format=%U %a", "/var/lib/quorate").stdout.strip() == "quorate 700"

    machines.reboot(host)
    host.wait_active("quorate")
    assert get(host, "key") == "value"
    assert "SIGTERM" in host.run("journalctl", "--boot=-1", "--unit=quorate").stdout

    host.run("dpkg", "--purge", "quorate")
    assert host.unit("quorate", "ActiveState") == "inactive"
    assert host.run("find", "/etc", "-name", "quorate*").stdout == ""
    host.run("dpkg", "--install", "/root/quorate.deb")
    host.run("systemctl", "start", "quorate")
    assert get(host, "key") == "value"


@pytest.mark.slow
@pytest.mark.tools(apt=PREVIOUS_APT)
def test_upgrade_from_the_previous_release(machines, work):
    previous, host = PreviousRelease(work), machines.boot("db1")
    host.run("dpkg", "--install", host.upload(previous.deb, "/root/previous.deb"))
    config = host.path("/etc/quorate.yaml")
    config.write_text(edited := config.read_text() + "log-level: warn\n")
    host.run("systemctl", "enable", "--now", "quorate")
    host.run("quorate", "--command-timeout=60s", "put", "key", "old")
    before = invocation(host)

    host.run("dpkg", "--install", "--force-confold", host.upload(DEB, "/root/quorate.deb"))

    # The package leaves the restart to the operator, who must restart one member at a time.
    assert installed_version(host) == packaged_version() != previous.version
    assert (host.unit("quorate", "ActiveState"), invocation(host)) == ("active", before)
    assert previous.is_running_on(host)
    assert config.read_text() == edited
    assert host.unit("quorate", "UnitFileState") == "enabled"

    host.run("systemctl", "restart", "quorate")
    assert not previous.is_running_on(host)
    assert get(host, "key") == "old"
    host.run("quorate", "--command-timeout=60s", "put", "key", "new")
    assert get(host, "key") == "new"


@pytest.mark.slow
def test_boot_does_not_wait_for_a_quorum(machines, host):
    config = host.path("/etc/quorate.yaml")
    config.write_text(config.read_text().replace("initial-cluster: ", "initial-cluster: absent=http://127.0.0.2:2380,"))
    host.run("systemctl", "enable", "quorate")

    machines.reboot(host)

    host.wait_active("multi-user.target")
    wait_for("the member to wait for its peer", lambda: host.unit("quorate", "SubState") == "start")


@pytest.mark.slow
def test_watchdog_restarts_a_hung_member(host):
    host.run("systemctl", "start", "quorate")
    for _ in range(2):
        last = host.unit("quorate", "WatchdogTimestampMonotonic")
        wait_for("a watchdog ping", lambda last=last: host.unit("quorate", "WatchdogTimestampMonotonic") != last)
    assert host.unit("quorate", "NRestarts") == "0"

    host.run("systemctl", "kill", "--signal=STOP", "quorate")

    wait_for("a restart", lambda: host.unit("quorate", "NRestarts") == "1", 240)
    host.wait_active("quorate")
    assert "Watchdog timeout" in host.run("journalctl", "--unit=quorate").stdout


@pytest.mark.slow
def test_removed_member_is_not_restarted(host):
    join = "http://127.0.0.1:2380,http://127.0.0.2:2380"
    host.path("/etc/quorate.yaml").write_text(
        f"name: default\ndata-dir: /var/lib/quorate\nlisten-peer-urls: http://127.0.0.1:2380\n"
        f"listen-client-urls: http://127.0.0.1:2379\njoin: {join}\ncluster-size: 2\n"
    )
    client = "http://127.0.0.2:2379"
    host.run(
        *("systemd-run", "quorate", "server", "--name=other", "--data-dir=/root/other", f"--join={join}"),
        *("--cluster-size=2", "--listen-peer-urls=http://127.0.0.2:2380", f"--listen-client-urls={client}"),
    )
    host.run("systemctl", "start", "quorate")

    # Members reject a removal until they have been connected for a few seconds.
    remove = ("quorate", f"--endpoints={client}", "member", "remove", "default")
    wait_for("the removal", lambda: host.run(*remove, check=False).returncode == 0)

    wait_for("the unit to fail", lambda: host.unit("quorate", "ActiveState") == "failed")
    assert (host.unit("quorate", "ExecMainStatus"), host.unit("quorate", "NRestarts")) == ("3", "0")

    assert host.run("systemctl", "start", "quorate", check=False).returncode != 0
    assert (host.unit("quorate", "ActiveState"), host.unit("quorate", "ExecMainStatus")) == ("failed", "3")


@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_commented_settings_turn_on_backup_and_encryption(protection, host):
    config = host.path("/etc/quorate.yaml")
    text = re.sub(r"^#(?=\S)", "", config.read_text(), flags=re.MULTILINE)
    config.write_text(text.replace("s3://bucket/prefix", protection.url))
    host.upload(protection.env_file, "/etc/quorate.env")
    host.upload(protection.key_file, "/etc/quorate/encryption.key")
    host.run("chmod", "600", "/etc/quorate.env")
    host.run("chown", "quorate", "/etc/quorate/encryption.key")
    host.run("systemctl", "start", "quorate")
    protection.assert_in_use()

    # The unit's sandbox must allow a file:// archive.
    host.run("install", "--directory", "--owner=quorate", "/mnt/backup")
    config.write_text(text.replace("s3://bucket/prefix", "file:///mnt/backup"))
    host.run("systemctl", "restart", "quorate")
    wait_for("a base snapshot", lambda: list(host.path("/mnt/backup").glob("*/default/base/*")))
