"""The commands of docs/start/SECURE-CLUSTER.md for separate hosts, with the Debian package under real systemd."""

import json
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from harness import QUORATE
from harness.machines import Machine, Machines
from harness.manual import examples
from harness.object_stores import MINIO
from harness.packaged import APT, DEB, assert_secrets_are_private, invocation
from harness.process import run, wait_for

PAGE = (Path(__file__).parents[2] / "docs/start/SECURE-CLUSTER.md").read_text()


def commands(heading: str, backup_url: str) -> str:
    """The first block of commands below a heading, for the test's bucket."""
    block = PAGE.split(f"\n## {heading}\n")[1].split("```bash\n")[1].split("```")[0]
    return block.replace("s3://backups/main", backup_url)


def remote_access(hosts: list[Machine]) -> str:
    """Shell functions that stand in for `ssh` and `scp`. The remote user is root."""
    cases = "".join(
        f'{host.name}) {shlex.join(host.prefix)} sh -c "cd; sudo() {{ \\"\\$@\\"; }}; $2";; ' for host in hosts
    )
    scp = 'tar -C "$2" -c . | ssh "${3%:*}" "mkdir ${3#*:} && tar -C ${3#*:} -x"'
    return f"ssh() {{ case $1 in {cases} esac; }}\nscp() {{ {scp}; }}\n"


@pytest.mark.tools(apt=["prometheus"])
def test_prometheus_accepts_the_job(work):
    run(QUORATE, "init", "--hosts=db1,db2,db3", "--backup-url=file:///srv/backup", cwd=work)
    (work / "cluster/prometheus").rename(work / "quorate")
    job = work / "quorate/quorate.yml"
    run("promtool", "check", "config", job)
    found = json.loads(run("promtool", "check", "service-discovery", "--timeout=1s", job, "quorate-main").stdout)
    targets = sorted((target["labels"]["instance"], target["labels"]["quorate_cluster"]) for target in found)
    assert targets == [(f"db{number}:2379", "main") for number in (1, 2, 3)]


@pytest.mark.slow
@pytest.mark.tools(apt=APT, conda=[MINIO])
def test_install_renew_and_restore(work, network, protection):
    with closing(Machines(network)) as machines:
        hosts = [machines.boot(name) for name in ("db1", "db2", "db3")]
        for host in hosts:
            host.run("dpkg", "--install", host.upload(DEB, "/root/quorate.deb"))

        def shell(script: str, check: bool = True) -> str:
            start = f"unset QUORATE_CONTEXT; PATH={shlex.quote(str(QUORATE.parent))}:$PATH\n{remote_access(hosts)}"
            env = {"XDG_CONFIG_HOME": str(work / "config"), "QUORATE_COMMAND_TIMEOUT": "30s"}
            result = run("bash", "-ec", start + script, cwd=work, env=env, check=check)
            return result.stdout + result.stderr

        setup = commands("On three hosts", protection.url)
        assert len(setup.splitlines()) <= 6
        _, copy, install, _, wait = setup.splitlines()
        assert "TLS on, authentication on" in shell(setup)
        for host in hosts:
            assert_secrets_are_private(host)
        shell("quorate put key value")
        wait_for("the backup", lambda: "Backup:   up to date" in shell("quorate status"))

        before = [invocation(host) for host in hosts]
        shell(f"{commands('Renew the certificates', protection.url)}{copy}\n{install}")
        assert hosts[0].path("/etc/quorate/member.crt").read_text() == (work / "cluster/pki/member-db1.crt").read_text()
        assert [invocation(host) for host in hosts] == before
        wrong = "scp -rp cluster/members/db2 db1:wrong; ssh db1 wrong/install.sh"
        assert "belongs to another member" in shell(wrong, check=False)

        for host in hosts:
            host.run("systemctl", "stop", "quorate")
            host.run("rm", "-r", "/var/lib/quorate", "/etc/quorate", "/etc/quorate.yaml", "/etc/quorate.env")
        shell(copy)
        [restore] = examples("operations/RESTORE.md", "Restore a cluster that init created", "bash")
        restore = restore.replace("s3://backups/main", protection.url)
        for host in hosts:
            host.run("sh", "-ec", f"cd; HOST={host.name}\n{restore}")
        assert "holds data" in shell("ssh db1 quorate-member/install.sh", check=False)
        shell(install.replace("install.sh", "install.sh --keep-data") + f"\n{wait}")
        assert shell("quorate get key --print-value-only") == "value\n"
