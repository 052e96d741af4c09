"""deploy/chef, without Chef, which Debian does not package.

The cookbook's own code declares the resources. `execute` then stands in for Chef's providers on a systemd host.
"""

import json
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from harness import DEPLOY
from harness.declared import CONTENT, SECRETS, assert_applied, assert_files_are_private
from harness.machines import Machine, Machines
from harness.object_stores import MINIO
from harness.packaged import APT, DEB, Certificates, assert_secrets_are_private, invocation, replace_binary
from harness.process import run, wait_for

pytestmark = pytest.mark.tools(apt=[*APT, "rubocop", "ruby", "ruby-chef-utils"])

COOKBOOK = DEPLOY / "chef/quorate"
RECORDER = Path(__file__).parent / "harness/chef_resources.rb"
NEEDS_RESTART = DEPLOY / "puppet/quorate/files/needs-restart.sh"
FILES = ["ca.crt", "member.crt", "member.key"]
CLIENT_FILES = ["client.crt", "client.key"]
PLACEHOLDERS = dict.fromkeys(FILES, "pem")


def evaluate(
    fqdn: str, tls: dict[str, str], items: dict | None = None, **attributes
) -> subprocess.CompletedProcess[str]:
    attributes = {"package_url": "file:///root/quorate.deb", "peers": [fqdn], **attributes}
    node = {"fqdn": fqdn, "attributes": attributes, "data_bags": {"quorate": {"tls": tls, **(items or {})}}}
    return run("ruby", RECORDER, COOKBOOK, stdin=json.dumps(node), check=False)


def resources(fqdn: str, tls: dict[str, str], **attributes) -> list[dict]:
    result = evaluate(fqdn, tls, **attributes)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def succeeds(host: Machine, command: str) -> bool:
    return host.run("sh", "-c", command, check=False).returncode == 0


def execute(host: Machine, resource: dict) -> None:
    name = resource["name"]
    match resource["type"]:
        case "remote_file":
            host.run("curl", "--silent", "--output", name, resource["source"])
        case "dpkg_package":
            host.run("dpkg", "--install", resource["options"], resource["source"])
        case "directory":
            host.run("install", "--directory", "--mode", resource["mode"], name)
        case "file":
            host.path("/root/staged").write_text(resource["content"])
            if "verify" in resource:
                host.run("sh", "-c", resource["verify"].replace("%{path}", "/root/staged"))
            options = [f"--{key}={resource[key]}" for key in ("owner", "group", "mode")]
            host.run("install", *options, "/root/staged", name)
        case "service":
            assert resource["action"] == ["enable", "start"]
            host.run("systemctl", "enable", name)
            status = resource["status_command"]
            if not succeeds(host, status):
                host.run("sh", "-c", resource["start_command"])
            wait_for("the status command to pass", lambda: succeeds(host, status))
        case "execute":
            if succeeds(host, resource["only_if"]):
                host.run("sh", "-c", resource["command"])
        case other:
            pytest.fail(f"unknown resource type {other}")


def test_syntax_and_lint():
    run("rubocop", "--cache=false", "--config", DEPLOY / "chef/.rubocop.yml", COOKBOOK, RECORDER)


def test_settings_stay_text_and_restarts_are_optional():
    settings = {"initial-cluster-token": 'a: "b" # c', "name": "no", "auto-compaction-retention": "10"}
    for restart in (True, False):
        declared = resources("db1", PLACEHOLDERS, settings=settings, restart_on_change=restart)
        guards = [resource["only_if"] for resource in declared if resource["name"] == "restart quorate"]
        assert [NEEDS_RESTART.read_text().endswith(f"\n{guard}") for guard in guards] == ([True] if restart else [])
    (config,) = (resource["content"] for resource in declared if resource["name"] == "/etc/quorate.yaml")
    assert settings.items() <= yaml.safe_load(config).items()


@pytest.mark.parametrize(
    ("tls", "attributes", "error"),
    [
        (PLACEHOLDERS, {"package_url": None}, "['package_url'] must name"),
        (PLACEHOLDERS, {"peers": []}, "['peers'] must list"),
        (PLACEHOLDERS, {"peers": ["https://db1:2380"]}, '"https://db1:2380" is not a DNS name'),
        (PLACEHOLDERS, {"address": None}, "['address']: nil is not a DNS name"),
        ({"ca.crt": "pem"}, {}, "has no member.crt"),
        (PLACEHOLDERS, {"encryption_key_item": "tls"}, "has no key"),
        (PLACEHOLDERS, {"apply_content": "{}"}, "needs client.crt"),
        (
            dict.fromkeys([*FILES, *CLIENT_FILES, "../x"], "pem"),
            {"apply_content": "{}", "apply_secrets_item": "tls"},
            'cannot be named "../x"',
        ),
    ],
)
def test_bad_input_is_rejected(tls, attributes, error):
    result = evaluate("db1", tls, **attributes)
    assert result.returncode != 0
    assert error in result.stderr


@pytest.mark.slow
def test_declared_resources_form_a_cluster(network, work):
    names = ["db1", "db2", "db3"]
    certs = Certificates(work / "certs", names)
    with closing(Machines(network)) as machines:
        hosts = [machines.boot(name) for name in names]
        for host in hosts:
            host.upload(DEB, "/root/quorate.deb")
            tls = {file: certs.read(file) for file in FILES}
            for resource in resources(host.name, tls, peers=names, zone=f"zone-{host.name}"):
                execute(host, resource)

        for host in hosts:
            host.wait_active("quorate")
        wait_for("three voters", lambda: certs.voters(hosts[0]) == names)
        certs.cli(hosts[0], "put", "key", "value")
        assert certs.get(hosts[2], "key") == "value"
        certs.assert_secured(hosts[0])


@pytest.mark.slow
def test_a_member_restarts_if_it_is_older_than_its_files(network, work):
    certs = Certificates(work / "certs", ["db1"])
    tls, items = {file: certs.read(file) for file in FILES}, {"store": {"AWS_REGION": "a"}}
    with closing(Machines(network)) as machines:
        host = machines.boot("db1")
        host.upload(DEB, "/root/quorate.deb")
        for resource in resources("db1", tls, items=items, cluster_size=1, backup_credentials_item="store"):
            execute(host, resource)
        host.wait_active("quorate")
        commands = [resource for resource in resources("db1", tls, cluster_size=1) if resource["type"] == "execute"]

        def restarts() -> bool:
            # The guard cannot tell a change in the second of the start from one just before it.
            time.sleep(1)
            before = invocation(host)
            for resource in commands:
                execute(host, resource)
            wait_for("the restart to end", lambda: not host.unit("quorate", "Job"))
            return invocation(host) != before

        credentials = host.path("/etc/quorate.env")
        assert [restarts(), credentials.exists(), restarts()] == [True, False, False]
        replace_binary(host)
        assert [restarts(), restarts()] == [True, False]
        host.run("touch", "--date=tomorrow", "/etc/quorate.yaml")
        assert not restarts()
        credentials.write_text("AWS_REGION=not-from-chef\n")
        assert [restarts(), credentials.exists()] == [True, True]


@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_backup_and_encryption(protection, network, work):
    certs, old_key = Certificates(work / "certs", ["db1"]), protection.rotate()
    items = {"store": protection.credentials, "master": {"key": protection.key}, "old": {"key": old_key}}
    declared = resources(
        "db1",
        {file: certs.read(file) for file in FILES},
        items={name: {"id": name, **fields} for name, fields in items.items()},
        cluster_size=1,
        backup_url=protection.url,
        backup_credentials_item="store",
        encryption_key_item="master",
        encryption_old_key_item="old",
    )
    protection.assert_no_secret_in(str([resource for resource in declared if not resource.get("sensitive")]))
    with closing(Machines(network)) as machines:
        host = machines.boot("db1")
        host.upload(DEB, "/root/quorate.deb")
        for resource in declared:
            execute(host, resource)
        protection.assert_in_use()
        assert_secrets_are_private(host)


@pytest.mark.slow
def test_apply_runs_only_while_the_cluster_differs(network, work):
    certs = Certificates(work / "certs", ["db1"])
    *setup, apply = resources(
        "db1",
        {file: certs.read(file) for file in FILES + CLIENT_FILES},
        items={"passwords": {"id": "passwords", **SECRETS}},
        cluster_size=1,
        apply_content=CONTENT,
        apply_secrets_item="passwords",
        apply_options=["--prune"],
        apply_wait_seconds=120,
    )
    assert "confidential" not in str([resource for resource in [*setup, apply] if not resource.get("sensitive")])
    with closing(Machines(network)) as machines:
        host = machines.boot("db1")
        host.upload(DEB, "/root/quorate.deb")
        for resource in setup:
            execute(host, resource)

        def converge() -> bool:
            """Returns whether Chef would report the resource as updated."""
            if host.run("sh", "-c", apply["not_if"], check=False).returncode == 0:
                return False
            host.run("sh", "-c", apply["command"])
            return True

        assert [converge(), converge()] == [True, False]
        assert_applied(certs, host)
        assert_files_are_private(host)
        certs.cli(host, "role", "add", "stray")
        assert [converge(), converge()] == [True, False]
