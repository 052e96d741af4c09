#!/usr/bin/env python3
"""Saves every keyspace of a cluster in one file, and restores them. The Ansible role and the Terraform modules run it.

A cluster without named keyspaces is saved as a plain snapshot. Otherwise the file is a tar archive of keyspaces.json,
which lists every keyspace with its settings, and of a snapshot NAME.db for each one that was saved. Neither a backup
nor a restore succeeds if it leaves a keyspace without a copy, unless --skip-keyspace names it.

The QUORATE_ variables select the cluster and the certificate. Each --encryption-NAME=VALUE goes to `quorate`.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

DEFAULT = "default"
MANIFEST = "keyspaces.json"
UPLOAD_MARGIN_BYTES = 16 << 20


class Failure(Exception):
    """An error whose message is all that the operator needs."""


class Quorate:
    """The command line."""

    def __init__(self, program: str, key_options: list[str]) -> None:
        self.program, self.key_options = program, key_options

    def run(self, *args: str | Path, env: dict[str, str] | None = None, stdin: str = "") -> str:
        command = [self.program, *map(str, args)]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, env={**os.environ, **(env or {})})
        if result.returncode != 0:
            raise Failure((result.stderr or result.stdout).strip())
        return result.stdout

    def json(self, *args: str | Path, stdin: str = "") -> Any:
        return json.loads(self.run(*args, "--write-out=json", stdin=stdin))

    def keyspaces(self) -> dict[str, Any]:
        """Leaves out those that have never served, because they have no data yet."""
        listed = self.json("keyspace", "list")["keyspaces"]
        return {
            keyspace["name"]: {"settings": keyspace["settings"], "size_bytes": keyspace["size_bytes"]}
            for keyspace in listed
            if keyspace["state"] not in ("creating", "restoring")
        }

    def verify(self, snapshot: Path) -> None:
        self.run("snapshot", "status", snapshot, *self.key_options)


class Archive:
    """A file that `save` wrote, or any snapshot of the default keyspace."""

    def __init__(self, path: Path) -> None:
        self.path = path
        with path.open("rb") as file:
            self.is_plain = not file.read(100).startswith(f"{MANIFEST}\0".encode())
        self.keyspaces: dict[str, Any] = {}
        self.saved = {DEFAULT}
        if not self.is_plain:
            with tarfile.open(path, "r:") as tar:
                self.keyspaces = json.load(self._open(tar, MANIFEST))
                self.saved = {name for name in self.keyspaces if f"{name}.db" in tar.getnames()}

    def extract(self, name: str, destination: Path) -> None:
        if self.is_plain:
            destination.symlink_to(self.path.resolve())
            return
        with tarfile.open(self.path, "r:") as tar, destination.open("xb") as file:
            shutil.copyfileobj(self._open(tar, f"{name}.db"), file)

    def _open(self, tar: tarfile.TarFile, name: str) -> IO[bytes]:
        file = tar.extractfile(name) if name in tar.getnames() else None
        if file is None:
            raise Failure(f"{self.path} has no {name}")
        return file

    @contextmanager
    def extracted(self, name: str, scratch: Path) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(dir=scratch) as directory:
            snapshot = Path(directory, f"{name}.db")
            self.extract(name, snapshot)
            yield snapshot


def list_locked(quorate: Quorate, _args: argparse.Namespace) -> None:
    """Prints the named keyspaces that accept only a certificate of their own, root@NAME."""
    for name in sorted(quorate.keyspaces().keys() - {DEFAULT}):
        try:
            quorate.run(f"--keyspace={name}", "user", "list")
        except Failure:
            print(name)


def save_keyspace(quorate: Quorate, name: str, certs: Path, snapshot: Path) -> None:
    cert, key = certs / f"root@{name}.crt", certs / f"root@{name}.key"
    env = {"QUORATE_CERT": str(cert), "QUORATE_KEY": str(key)} if cert.exists() else {}
    env["QUORATE_KEYSPACE"] = name
    # A snapshot is read locally. After this linearizable read, the replica has every acknowledged write.
    try:
        quorate.run("endpoint", "health", env=env)
    except Failure as error:
        print(f"warning: the snapshot of keyspace {name} may be out of date: {error}", file=sys.stderr)
    quorate.run("snapshot", "save", snapshot, *quorate.key_options, env=env)
    quorate.verify(snapshot)


def save(quorate: Quorate, args: argparse.Namespace) -> None:
    """Writes PREFIX.db or PREFIX.tar, and prints its path. If a named keyspace fails, it saves the others first."""
    keyspaces = quorate.keyspaces()
    named = sorted(keyspaces.keys() - {DEFAULT})
    problems = []
    with tempfile.TemporaryDirectory(dir=args.prefix.parent) as directory:
        snapshot, part = Path(directory, "snapshot.db"), Path(directory, "part.tar")
        save_keyspace(quorate, DEFAULT, args.certs, snapshot)
        if not named:
            print(snapshot.rename(f"{args.prefix}.db"))
            return
        manifest = Path(directory, MANIFEST)
        manifest.write_text(json.dumps(keyspaces, indent=2))
        # In the default format, an extended header would come before the name by which `Archive` knows the file.
        with tarfile.open(part, "x", format=tarfile.GNU_FORMAT) as tar:
            tar.add(manifest, MANIFEST)
            tar.add(snapshot, f"{DEFAULT}.db")
            for name in named:
                snapshot.unlink(missing_ok=True)
                settings = keyspaces[name]["settings"]
                if name in args.skip_keyspace:
                    continue
                if settings["zones"] and not args.ignore_zones:
                    if not settings["backup_url"]:
                        problems.append(f"keyspace {name} is limited to some zones, and has no --backup-url of its own")
                    continue
                try:
                    save_keyspace(quorate, name, args.certs, snapshot)
                except Failure as error:
                    problems.append(f"keyspace {name}: {error}")
                else:
                    tar.add(snapshot, f"{name}.db")
        print(part.rename(f"{args.prefix}.tar"))
    if problems:
        raise Failure("\n".join(["the file lacks these keyspaces:", *problems]))


def unpack(quorate: Quorate, args: argparse.Namespace) -> None:
    """Checks that a restore would drop no keyspace, and extracts the snapshot of the default one.

    Prints the option that `quorate snapshot restore` needs to go on without the named keyspaces, if it may.
    """
    archive = Archive(args.file)
    dropped = {*archive.keyspaces, *args.existing} - archive.saved - {*args.skip_keyspace}
    if dropped:
        raise Failure(
            f"the file has no snapshot of these keyspaces: {', '.join(sorted(dropped))}. To restore without them, "
            "name each as a keyspace to skip"
        )
    for name in sorted(archive.saved - {DEFAULT, *args.skip_keyspace}):
        with archive.extracted(name, args.destination.parent) as snapshot:
            try:
                quorate.verify(snapshot)
            except Failure as error:
                raise Failure(f"keyspace {name}: {error}") from error
    archive.extract(DEFAULT, args.destination)
    # Only that command knows which keyspaces a plain snapshot leaves out.
    if not archive.is_plain or args.skip_keyspace:
        print(f"--keyspace={DEFAULT}")


def restore_keyspace(quorate: Quorate, name: str, keyspace: Any, snapshot: Path, members: int) -> None:
    settings = keyspace["settings"]
    # The data returns even if the cluster is now too small for all replicas.
    replicas = min(settings["replicas"], members)
    # The quota also limits the upload, which is larger than the data in it.
    upload_quota = 2 * max(snapshot.stat().st_size, keyspace["size_bytes"]) + UPLOAD_MARGIN_BYTES
    options = [f"--quota={max(upload_quota, settings['quota_bytes'])}", *quorate.key_options]
    options += [f"--replicas={replicas}"] if replicas else []
    options += [f"--zones={','.join(settings['zones'])}"] if settings["zones"] else []
    options += ["--client-ca-file=-"] if settings.get("client_ca") else []
    # Afterwards, these could need the keyspace's own root.
    flags = {
        "weight": settings["weight"],
        "rate-limit": settings["requests_per_second"],
        "retention": settings["retention_seconds"] and f"{settings['retention_seconds']}s",
        "retention-revisions": settings["retention_revisions"],
        "backup-url": settings["backup_url"],
        "protect": settings.get("protect") and "true",
        "open": settings.get("open") and "true",
    }
    options += [f"--{flag}={value}" for flag, value in flags.items() if value]
    restored = quorate.json("keyspace", "restore", name, snapshot, *options, stdin=settings.get("client_ca", ""))

    # If the default keyspace has authentication on, the restore turns it on in one that was saved without it.
    if restored["root_password"]:
        login = {"QUORATE_KEYSPACE": name, "QUORATE_USER": "root", "QUORATE_PASSWORD": restored["root_password"]}
        quorate.run("auth", "disable", env=login)
        quorate.run(f"--keyspace={name}", "user", "delete", "root")

    quorate.run("keyspace", "update", name, f"--quota={settings['quota_bytes']}")
    if replicas < settings["replicas"]:
        quorate.run("keyspace", "update", name, f"--replicas={settings['replicas']}")


def wait_for_members(quorate: Quorate, count: int, seconds: int) -> None:
    """The first keyspace can be created only while every member is up, and its replicas need enough of them."""
    deadline = time.monotonic() + seconds
    while True:
        # The exit code does not matter here: an alarm in the restored data must not hold up the other keyspaces.
        command = [quorate.program, "status", "--write-out=json"]
        result = subprocess.run(command, capture_output=True, text=True)
        states = [member["state"] for member in json.loads(result.stdout or "{}").get("members", [])]
        if len(states) >= count and set(states) == {"up"}:
            return
        if time.monotonic() > deadline:
            raise Failure(f"{states.count('up')} of {max(count, len(states))} members are up. {result.stderr}".strip())
        time.sleep(1)


def restore(quorate: Quorate, args: argparse.Namespace) -> None:
    """Adds the named keyspaces to the cluster that was restored from the default one. A failure stops no other."""
    archive = Archive(args.file)
    if archive.is_plain:
        return
    wait_for_members(quorate, args.members, args.wait_seconds)
    problems = []
    for name in sorted(archive.saved - {*args.skip_keyspace}):
        keyspace = archive.keyspaces[name]
        try:
            if name != DEFAULT:
                with archive.extracted(name, args.scratch) as snapshot:
                    restore_keyspace(quorate, name, keyspace, snapshot, args.members)
                print(f"restored keyspace {name}")
            if keyspace["settings"]["leader_zone"]:
                quorate.run("keyspace", "update", name, f"--leader-zone={keyspace['settings']['leader_zone']}")
        except Failure as error:
            problems.append(f"keyspace {name}: {error}")
    if problems:
        raise Failure("\n".join(["these keyspaces were not restored, or not with all their settings:", *problems]))


def main() -> None:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--quorate", default="quorate", help="the program to run")
    common.add_argument("--skip-keyspace", action="append", default=[], metavar="NAME", help="leave this keyspace out")
    parser = argparse.ArgumentParser(description=__doc__)
    subparsers = parser.add_subparsers(dest="command", required=True)
    actions = {"locked": list_locked, "save": save, "unpack": unpack, "restore": restore}
    commands = {name: subparsers.add_parser(name, parents=[common], help=run.__doc__) for name, run in actions.items()}
    commands["save"].add_argument("prefix", type=Path)
    commands["save"].add_argument("--certs", type=Path, required=True, help="has root@NAME.crt for locked keyspaces")
    commands["save"].add_argument("--ignore-zones", action="store_true", help="also save keyspaces that have --zones")
    commands["unpack"].add_argument("file", type=Path)
    commands["unpack"].add_argument("destination", type=Path)
    commands["unpack"].add_argument("--existing", nargs="*", default=[], help="the keyspaces that would be replaced")
    commands["restore"].add_argument("file", type=Path)
    commands["restore"].add_argument("--scratch", type=Path, required=True, help="has space for the largest keyspace")
    commands["restore"].add_argument("--members", type=int, required=True, help="how many members to wait for")
    commands["restore"].add_argument("--wait-seconds", type=int, default=900)
    key_options = [option for option in sys.argv[1:] if option.startswith("--encryption-")]
    args = parser.parse_args([option for option in sys.argv[1:] if option not in key_options])
    # The files hold all keys and password hashes.
    os.umask(0o077)
    try:
        actions[args.command](Quorate(args.quorate, key_options), args)
    except (Failure, OSError, tarfile.TarError, json.JSONDecodeError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
