"""A file for `quorate apply`, which the tests of the configuration management templates pass through."""

from harness.machines import Machine
from harness.packaged import Certificates

CONTENT = """\
auth: true
users:
  - name: root
  - {name: app, password-file: app.password, roles: [app]}
roles:
  - {name: app, permissions: [{access: readwrite, prefix: app/}]}
keyspaces:
  - {name: team-a, quota: 1GiB}
"""

# A template must not take it for a list, or give it to a shell.
PASSWORD = '["confidential $HOME", 1]'
SECRETS = {"app.password": PASSWORD}


def assert_applied(certs: Certificates, host: Machine) -> None:
    """Checks that the cluster has the keyspace, and enforces the user's password and permission."""
    certs.cli(host, "keyspace", "status", "team-a")
    login = ("--user=app", f"--password={PASSWORD}")
    certs.cli(host, *login, "put", "app/key", "value")
    assert "permission denied" in certs.cli(host, *login, "put", "key", "value", check=False).stderr


def assert_files_are_private(host: Machine) -> None:
    """Checks the permissions of the password and the client's key."""
    modes = host.run("stat", "--format=%U %a", "/etc/quorate/apply/app.password", "/etc/quorate/certs/client.key")
    assert modes.stdout.splitlines() == ["root 600", "root 600"]
