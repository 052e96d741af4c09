"""The script with which the Ansible role and the Terraform modules save and restore every keyspace."""

import json
import secrets
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from harness import DEPLOY, QUORATE
from harness.cluster import Cluster
from harness.process import Arg, Daemons, run

SCRIPT = DEPLOY / "terraform/shared/cluster_snapshot.py"


class Site:
    """One member with mutual TLS and an encryption key, in the zone `a`."""

    def __init__(self, daemons: Daemons, work: Path) -> None:
        self.work, self.certs = work, work / "certs"
        run(QUORATE, "cert", "init", "--dir", self.certs, "--hosts", "127.0.0.11")
        (work / "key").touch(0o600)
        (work / "key").write_text(secrets.token_hex(32))
        self.key = f"--encryption-key-file={work}/key"
        self.files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
        server = [f"--cert-file={self.certs}/member.crt", f"--key-file={self.certs}/member.key", self.key]
        server += [f"--trusted-ca-file={self.certs}/ca.crt", "--client-cert-auth", "--zone=a"]
        client = ["--command-timeout=60s", *(f"--{flag}={self.certs / name}" for flag, name in self.files.items())]
        self.cluster = Cluster(daemons, work, size=1, flags=lambda _: server, client_tls=client)
        self.cli = self.cluster.cli

    def script(self, *args: Arg, succeeds: bool = True) -> subprocess.CompletedProcess[str]:
        env = {f"QUORATE_{flag.upper()}": str(self.certs / name) for flag, name in self.files.items()}
        env |= {"QUORATE_ENDPOINTS": self.cluster.endpoints[0], "QUORATE_COMMAND_TIMEOUT": "60s"}
        result = run(sys.executable, SCRIPT, *args, f"--quorate={QUORATE}", self.key, env=env, check=False)
        assert result.returncode == (0 if succeeds else 1) and "Traceback" not in result.stderr, result.stderr
        return result

    def save(self, name: str, *options: str, succeeds: bool = True) -> tuple[Path, str]:
        result = self.script("save", self.work / name, f"--certs={self.certs}", *options, succeeds=succeeds)
        return Path(result.stdout.strip()), result.stderr

    def unpack(self, file: Path, *options: str, succeeds: bool = True) -> str:
        (self.work / "default.db").unlink(missing_ok=True)
        result = self.script("unpack", file, self.work / "default.db", *options, succeeds=succeeds)
        assert (self.work / "default.db").exists() == succeeds
        return result.stdout if succeeds else result.stderr

    def restore(self, file: Path, *options: str) -> None:
        selection = self.unpack(file, *options).split()
        self.cluster.members[0].stop()
        (self.work / "n1").rename(self.work / "lost")
        peer = "http://127.0.0.11:2380"
        member = ("--name=n1", f"--initial-cluster=n1={peer}", f"--initial-advertise-peer-urls={peer}", *selection)
        run(QUORATE, "snapshot", "restore", self.work / "default.db", f"--data-dir={self.work}/n1", *member, self.key)
        self.cluster.start(0)
        self.script("restore", file, f"--scratch={self.work}", "--members=1", *options)

    def settings(self) -> dict[str, dict]:
        listed = json.loads(self.cli("keyspace", "list", "-w", "json").stdout)["keyspaces"]
        return {keyspace["name"]: keyspace["settings"] for keyspace in listed}


def saved(file: Path) -> set[str]:
    with tarfile.open(file) as tar:
        return {name.removesuffix(".db") for name in tar.getnames() if name.endswith(".db")}


@pytest.fixture
def site(daemons: Daemons, work: Path) -> Site:
    return Site(daemons, work)


def test_keyspaces_return_with_their_data_settings_and_authentication(site: Site, work: Path) -> None:
    run(QUORATE, "cert", "ca", "--dir", work / "tenant")
    limits = ("--quota=2MiB", "--weight=3", "--rate-limit=500", "--retention=2h", "--protect", "--leader-zone=a")
    site.cli("keyspace", "create", "open", "--open", *limits, f"--client-ca-file={work}/tenant/ca.crt")
    site.cli("keyspace", "update", "default", "--leader-zone=a")
    site.cli("--keyspace=open", "put", "key", "confidential")
    site.cli("user", "add", "root", "--no-password")
    site.cli("auth", "enable")
    (work / "password").write_text("secret")
    own = ("--retention-revisions=100", f"--backup-url={(work / 'archive').as_uri()}")
    site.cli("keyspace", "create", "locked", f"--root-password-file={work}/password", *own)
    as_root = ("--keyspace=locked", "--user=root:secret")
    site.cli(*as_root, "put", "key", "locked")
    settings = site.settings()

    assert site.script("locked").stdout == "locked\n"
    partial, error = site.save("partial", succeeds=False)
    assert "keyspace locked: " in error and saved(partial) == {"default", "open"}
    assert "no snapshot of these keyspaces: locked." in site.unpack(partial, succeeds=False)

    run(QUORATE, "cert", "client", "root@locked", "--dir", site.certs)
    file, warnings = site.save("whole")
    assert not warnings and b"confidential" not in file.read_bytes() and file.stat().st_mode & 0o077 == 0
    site.restore(file)

    assert site.settings() == settings
    assert site.cli("--keyspace=open", "get", "key").stdout == "key\nconfidential\n"
    assert site.cli("--keyspace=open", "user", "list").stdout == ""
    assert site.cli(*as_root, "get", "key").stdout == "key\nlocked\n"
    assert site.cli("--keyspace=locked", "get", "key", check=False).returncode != 0
    again = site.script("restore", file, f"--scratch={work}", "--members=1", "--skip-keyspace=open", succeeds=False)
    assert "already exists" in again.stderr and "keyspace open" not in again.stderr


@pytest.mark.slow
def test_no_keyspace_is_dropped_or_leaves_its_zones_unasked(site: Site, work: Path) -> None:
    site.cli("put", "key", "value")
    plain, _ = site.save("plain")
    run(QUORATE, "snapshot", "status", plain, site.key)
    site.unpack(plain)
    assert "keyspaces: a, b." in site.unpack(plain, "--existing", "b", "a", succeeds=False)
    site.unpack(plain, "--skip-keyspace=a", "--existing", "a")

    site.cli("keyspace", "create", "full", "--quota=1MiB")
    while (
        site.cli("--keyspace=full", "put", secrets.token_hex(), secrets.token_hex(60_000), check=False).returncode == 0
    ):
        pass
    keys = site.cli("--keyspace=full", "get", "", "--prefix", "--keys-only").stdout
    site.cli("keyspace", "create", "zoned", "--zones=a")
    file, error = site.save("unprotected", succeeds=False)
    assert "zoned is limited to some zones" in error and saved(file) == {"default", "full"}
    site.save("skipped", "--skip-keyspace=zoned")
    site.cli("keyspace", "update", "zoned", f"--backup-url={(work / 'archive').as_uri()}")
    file, _ = site.save("protected")
    assert "keyspaces: zoned." in site.unpack(file, succeeds=False)
    site.unpack(file, "--skip-keyspace=zoned")

    file, _ = site.save("whole", "--ignore-zones")
    content = file.read_bytes()
    middle = len(content) // 2
    damaged = work / "damaged.tar"
    for damage in (content[:600], content[:middle], content[:middle] + b"damage" + content[middle + 6 :]):
        damaged.write_bytes(damage)
        site.unpack(damaged, succeeds=False)

    settings = site.settings()
    site.restore(file)
    assert site.settings() == settings
    assert site.cli("--keyspace=full", "get", "", "--prefix", "--keys-only").stdout == keys
    too_few = site.script("restore", file, f"--scratch={work}", "--members=2", "--wait-seconds=1", succeeds=False)
    assert "1 of 2 members are up" in too_few.stderr
