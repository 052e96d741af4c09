"""What the tests of the deployment templates share to check their backup and encryption settings."""

import secrets
import shlex
from pathlib import Path

from harness import QUORATE
from harness.object_stores import Minio, ObjectStore
from harness.process import run, wait_for


class Protection:
    """A bucket that the hosts can reach, its credentials and a master key."""

    def __init__(self, store: ObjectStore, work: Path) -> None:
        self.store, self.url, self.credentials = store, store.url, store.env
        self.key = secrets.token_hex(32)
        self.key_file, self.env_file = work / "encryption.key", work / "backup.env"
        self.key_file.write_text(self.key)
        self.key_file.chmod(0o600)
        self.env_file.write_text("".join(f"{name}={shlex.quote(value)}\n" for name, value in store.env.items()))

    def rotate(self) -> str:
        """Replaces the key, and returns the old one."""
        old, self.key = self.key, secrets.token_hex(32)
        self.key_file.write_text(self.key)
        return old

    def assert_in_use(self) -> None:
        """Waits for an archive that only the key opens. No command line may hold a secret."""
        wait_for("a base snapshot", lambda: self.store.objects("/base/"), timeout=180)
        verify = (QUORATE, "backup", "verify", self.url)
        run(*verify, "--encryption-key-file", self.key_file, env=self.credentials)
        without_key = run(*verify, env=self.credentials, check=False)
        assert without_key.returncode != 0 and "encrypt" in without_key.stderr
        self.assert_no_secret_in(run("ps", "-ww", "-eo", "args").stdout)

    def assert_no_secret_in(self, text: str) -> None:
        assert self.key not in text and Minio.SECRET[:12] not in text
