"""Checks the artifacts of `cargo xtask release`, and runs amd64 and arm64 members in one cluster."""

import hashlib
import json
import os
import platform
import re
import secrets
import tarfile
import tomllib
from pathlib import Path

import pytest

from harness import QUORATE, ROOT
from harness.cluster import Cluster
from harness.licenses import assert_image_licenses, assert_licenses, licensed_crates
from harness.process import run, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.tools(apt=["binutils", "libc6-dev-arm64-cross", "qemu-user"])]

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
# By their names in Debian and OCI, and in `uname -m`.
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
ELF_MACHINES = {"amd64": "X86-64", "arm64": "AArch64"}
PROGRAMS = ["quorate", "quorate-operator"]
IMAGE = f"quorate-{VERSION}.oci.tar"
SNAPSHOT_RECEIVED = "receiving a snapshot from the leader"

# Read at import, because the tests run without the QUORATE_ variables.
_ARTIFACTS = os.environ.get("QUORATE_ARTIFACTS")

each_architecture = pytest.mark.parametrize("architecture", MACHINES)


@pytest.fixture
def artifacts():
    assert _ARTIFACTS, "QUORATE_ARTIFACTS is not set; run this test with `cargo xtask integration release`"
    return Path(_ARTIFACTS)


def command(binary, architecture):
    """The words that run a binary, which must have this architecture."""
    assert ELF_MACHINES[architecture] in run("readelf", "--file-header", binary).stdout
    machine = MACHINES[architecture]
    return [binary] if machine == platform.machine() else [f"qemu-{machine}", "-L", f"/usr/{machine}-linux-gnu", binary]


def unpack_tarball(artifacts, architecture, work):
    name = f"quorate-{VERSION}-linux-{MACHINES[architecture]}"
    run("tar", "-xzf", artifacts / f"{name}.tar.gz", cwd=work)
    return work / name


def test_the_checksums_cover_exactly_the_expected_files(artifacts):
    expected = {IMAGE, *(f"{chart}-{VERSION}.tgz" for chart in PROGRAMS)}
    for architecture, machine in MACHINES.items():
        expected |= {f"quorate_{VERSION}_{architecture}.deb", f"quorate-{VERSION}-linux-{machine}.tar.gz"}
        expected |= {f"{program}-{VERSION}-linux-{machine}.cdx.json" for program in PROGRAMS}
    assert {path.name for path in artifacts.iterdir()} == expected | {"SHA256SUMS"}
    checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=artifacts).stdout
    assert set(checked.splitlines()) == {f"{name}: OK" for name in expected}


@each_architecture
def test_the_packages_hold_the_same_binary_and_need_only_libc(artifacts, architecture, work):
    prefix = unpack_tarball(artifacts, architecture, work)
    version = run(*command(prefix / "bin/quorate", architecture), "--version").stdout
    assert re.fullmatch(rf"quorate {re.escape(VERSION)} \(commit [0-9a-f]{{12}}\)\n", version)
    assert (prefix / "share/man/man1/quorate.1.gz").is_file()

    deb = artifacts / f"quorate_{VERSION}_{architecture}.deb"
    fields = dict(line.split(": ", 1) for line in run("dpkg-deb", "--field", deb).stdout.splitlines() if line[0] != " ")
    assert (fields["Version"], fields["Architecture"]) == (VERSION, architecture)
    assert {package.split()[0] for package in fields["Depends"].split(",")} == {"adduser", "libc6", "libgcc-s1"}
    run("dpkg-deb", "--extract", deb, work / "deb")
    run("cmp", work / "deb/usr/bin/quorate", prefix / "bin/quorate")


@each_architecture
def test_the_packages_hold_a_licence_for_every_crate_in_the_sboms(artifacts, architecture, work):
    components = [
        entry for sbom in artifacts.glob("*.cdx.json") for entry in json.loads(sbom.read_text())["components"]
    ]
    third_party = {(entry["name"], entry["version"]) for entry in components if "hashes" in entry}
    run("dpkg-deb", "--extract", artifacts / f"quorate_{VERSION}_{architecture}.deb", work / "deb")
    for prefix in (unpack_tarball(artifacts, architecture, work), work / "deb/usr"):
        assert_licenses(prefix)
        assert licensed_crates(prefix) == third_party


@each_architecture
def test_the_image_runs_both_programs_with_its_own_libraries(artifacts, architecture, work):
    with tarfile.open(artifacts / IMAGE) as archive:

        def blob(descriptor):
            algorithm, digest = descriptor["digest"].split(":")
            content = archive.extractfile(f"blobs/{algorithm}/{digest}").read()
            assert hashlib.new(algorithm, content).hexdigest() == digest
            return content

        (index,) = json.load(archive.extractfile("index.json"))["manifests"]
        images = {image["platform"]["architecture"]: image for image in json.loads(blob(index))["manifests"]}
        assert images.keys() == MACHINES.keys()
        manifest = json.loads(blob(images[architecture]))
        configuration = json.loads(blob(manifest["config"]))
        root = work / "root"
        root.mkdir()
        for layer in manifest["layers"]:
            (work / "layer").write_bytes(blob(layer))
            run("tar", "--numeric-owner", "-xf", work / "layer", cwd=root)
    assert (configuration["architecture"], configuration["config"]["User"]) == (architecture, "65532:65532")
    assert configuration["config"]["Labels"]["org.opencontainers.image.version"] == VERSION
    assert (root / "var/lib/quorate").stat().st_uid == 65532
    assert_image_licenses(root)

    # In a chroot, no library of this machine can replace a missing one. Debian links qemu-user dynamically, so a
    # foreign image is given to qemu as its library path instead, and the loader must report only the image's files.
    for program in PROGRAMS:
        binary = root / "usr/bin" / program
        if command(binary, architecture) == [binary]:
            prefix = ["chroot", "--userspec=65532:65532", root, f"/usr/bin/{program}"]
        else:
            qemu = [f"qemu-{MACHINES[architecture]}", "-L", root]
            libraries = re.findall(r"/\S+", run(*qemu, "-E", "LD_TRACE_LOADED_OBJECTS=1", binary).stdout)
            assert libraries and all((root / library[1:]).is_file() for library in libraries)
            prefix = [*qemu, binary]
        assert run(*prefix, "--version").stdout.split()[:2] == [program, VERSION]


@pytest.mark.tools(conda=["kubernetes-helm=4.2.0"])
@pytest.mark.parametrize("chart", PROGRAMS)
def test_the_charts_use_the_image_of_their_release(artifacts, chart):
    archive = artifacts / f"{chart}-{VERSION}.tgz"
    values = ["--kube-version=1.34.0", "--set=image.repository=example.com/quorate", "--include-crds"]
    rendered = run("helm", "template", "db", archive, *values).stdout
    assert set(re.findall(r"example\.com/quorate:([\w.]+)", rendered)) == {VERSION}
    assert ("kind: CustomResourceDefinition" in rendered) == (chart == "quorate-operator")
    assert f"{chart}/LICENSE" in run("tar", "-tzf", archive).stdout.split()

    default = run("helm", "template", "db", archive, "--kube-version=1.34.0", check=False)
    if published := os.environ.get("RELEASE_IMAGE"):
        assert set(re.findall(r'\bimage: "?([^"\s]+)', default.stdout)) == {f"{published}:{VERSION}"}, default.stderr
    else:
        assert default.returncode != 0 and "image.repository is required" in default.stderr


@pytest.mark.tools(pip=["cyclonedx-python-lib[json-validation]==11.12.0"])
@each_architecture
def test_each_sbom_is_valid_and_lists_the_crates_of_its_program(artifacts, architecture):
    validate = (
        "import sys; from cyclonedx.schema import SchemaVersion; from cyclonedx.validation import json;"
        "sys.exit(json.JsonStrictValidator(SchemaVersion.V1_5).validate_str(sys.stdin.read()))"
    )
    names = {}
    for program in PROGRAMS:
        text = (artifacts / f"{program}-{VERSION}-linux-{MACHINES[architecture]}.cdx.json").read_text()
        run("python", "-c", validate, stdin=text)
        sbom = json.loads(text)
        assert sbom["metadata"]["component"]["purl"] == f"pkg:cargo/{program}@{VERSION}"
        for component in sbom["components"]:
            assert component["licenses"] and ("hashes" in component) != component["name"].startswith("quorate-")
        names[program] = {component["name"] for component in sbom["components"]}
    assert {"openraft", "redb", "aws-lc-sys"} <= names["quorate"] and not {"kube", "proptest"} & names["quorate"]
    assert "kube" in names["quorate-operator"] and "redb" not in names["quorate-operator"]


def statuses(cluster):
    return [entry["Status"] for entry in json.loads(cluster.cli("endpoint", "status", "-w", "json").stdout)]


def make_leader(cluster, index):
    member_id = statuses(cluster)[index]["header"]["member_id"]
    cluster.cli("move-leader", f"{member_id:x}")
    wait_for(f"n{index + 1} to lead", lambda: cluster.leader() == index)


def wait_for_purge(wal):
    wait_for("the log to shrink", lambda: sum(file.stat().st_size for file in wal.iterdir()) < 1 << 20)


def test_amd64_and_arm64_members_form_one_cluster(artifacts, daemons, work, monkeypatch):
    amd64, arm64 = (command(unpack_tarball(artifacts, it, work) / "bin/quorate", it) for it in MACHINES)
    monkeypatch.setenv("QUORATE_DIAL_TIMEOUT", "30s")
    monkeypatch.setenv("QUORATE_COMMAND_TIMEOUT", "60s")
    # TLS and encryption use assembly code that differs between the architectures.
    certs, key = work / "certs", work / "key"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts=127.0.0.11,127.0.0.12,127.0.0.13")
    key.touch(mode=0o600)
    key.write_text(secrets.token_hex(32))
    flags = [f"--cert-file={certs}/member.crt", f"--key-file={certs}/member.key", f"--encryption-key-file={key}"]
    # An emulated member is slow, and must not lose its leadership for that.
    flags += ["--heartbeat-interval=500", "--election-timeout=5000"]
    flags += ["--wal-segment-bytes=65536", "--wal-keep-bytes=131072"]
    tls = [f"--cacert={certs}/ca.crt"]
    programs = [amd64, amd64, arm64]
    cluster = Cluster(daemons, work, flags=lambda _: flags, client_tls=tls, program=lambda index: programs[index])
    expected = {}

    def client(index, *args, stdin=""):
        """Runs the member's own binary against that member."""
        return run(*programs[index], f"--endpoints={cluster.endpoints[index]}", *tls, *args, stdin=stdin).stdout

    def write(index, keys):
        """Writes 16 KiB to each of several new keys, in one transaction."""
        values = {f"key/{len(expected) + number:04}": secrets.token_hex(8192) for number in range(keys)}
        puts = "".join(f"put {name} {value}\n" for name, value in values.items())
        assert client(index, "txn", stdin=f"\n{puts}\n\n").startswith("SUCCESS")
        expected.update(values)

    def assert_replicas_equal():
        for index in range(3):
            # A linearizable read also waits until the member has applied every write.
            lines = client(index, "get", "key/", "--prefix").splitlines()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == expected
        hashes = [entry["HashKV"] for entry in json.loads(cluster.cli("endpoint", "hashkv", "-w", "json").stdout)]
        assert len(hashes) == 3 and len({(it["hash"], it["header"]["revision"]) for it in hashes}) == 1

    # Each architecture leads, and sends a snapshot to the other.
    for leader, lagging in [(0, 2), (2, 0)]:
        make_leader(cluster, leader)
        for index in range(3):
            write(index, 1)
        cluster.members[lagging].kill()
        snapshots = cluster.members[lagging].output().count(SNAPSHOT_RECEIVED)
        # Many times the retained log.
        for _ in range(12):
            write(1, 16)
        wait_for_purge(work / f"n{leader + 1}/wal")
        cluster.start(lagging)
        cluster.wait_ready(lagging)
        assert_replicas_equal()
        assert cluster.members[lagging].output().count(SNAPSHOT_RECEIVED) > snapshots
        assert cluster.leader() == leader

    # Each architecture opens the other's data directory.
    programs[0], programs[2] = arm64, amd64
    for index in (0, 2):
        assert cluster.members[index].stop() in (0, -15)
        snapshots = cluster.members[index].output().count(SNAPSHOT_RECEIVED)
        cluster.start(index)
        cluster.wait_ready(index)
        write(index, 1)
        assert cluster.members[index].output().count(SNAPSHOT_RECEIVED) == snapshots
    assert_replicas_equal()
