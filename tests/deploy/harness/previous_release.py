"""The previous release, for upgrade tests. `cargo xtask integration` builds it unless it is given `--quick`."""

import os
import shutil
import tomllib
from pathlib import Path

from harness.machines import Machine
from harness.process import run

APT = ["dpkg-dev"]

# Read at import, because the tests run without the QUORATE_ variables.
_SOURCE = os.environ.get("QUORATE_PREVIOUS_RELEASE")


class PreviousRelease:
    """Its source tree, and a Debian package of its binary, unit, configuration and maintainer scripts."""

    def __init__(self, work: Path) -> None:
        assert _SOURCE, "QUORATE_PREVIOUS_RELEASE is not set; run this test with `cargo xtask integration`"
        self.source = Path(_SOURCE)
        self.binary = self.source / "target/debug/quorate"
        version = tomllib.loads((self.source / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        # Sorts before the current package even while both trees have the same version.
        self.version = f"{version}~previous"
        self.deb = work / "previous.deb"
        self._pack(work / "previous")

    def _pack(self, directory: Path) -> None:
        """Leaves out the manual pages and completions. The release's own `xtask dist` would have to be compiled."""
        packaging, root = self.source / "deploy/debian", directory / "debian/tmp"
        files = {
            root / "usr/bin": [self.binary],
            root / "usr/lib/systemd/system": [self.source / "deploy/systemd/quorate.service"],
            root / "etc": [self.source / "deploy/systemd/quorate.yaml"],
            root / "DEBIAN": [packaging / name for name in ("conffiles", "postinst", "prerm", "postrm")],
            directory / "debian": [packaging / "control"],
        }
        for destination, sources in files.items():
            destination.mkdir(parents=True, exist_ok=True)
            for source in sources:
                shutil.copy(source, destination)
        run("chmod", "755", *root.glob("DEBIAN/p*"))
        run("chmod", "-R", "go=rX", root)
        signature = "Nobody <nobody@quorate.invalid>  Thu, 01 Jan 2026 00:00:00 +0000"
        changelog = f"quorate ({self.version}) stable; urgency=medium\n\n  * Release.\n\n -- {signature}\n"
        (directory / "debian/changelog").write_text(changelog)
        run("dpkg-gencontrol", "-Vshlibs:Depends=libc6", cwd=directory)
        run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", root, self.deb)
        shutil.rmtree(directory)

    def is_running_on(self, machine: Machine) -> bool:
        """Whether the member's process runs this release's binary, even if that file has been replaced since."""
        executable = machine.path(f"/proc/{machine.unit('quorate', 'MainPID')}/exe")
        compared = run("cmp", "--silent", executable, self.binary, check=False)
        assert compared.returncode in (0, 1), f"no member is running on {machine.name}"
        return compared.returncode == 0
