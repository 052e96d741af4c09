"""Continuous backup and snapshots by URL, against MinIO, Azurite and a Cloud Storage emulator."""

import itertools
import json
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from harness import QUORATE
from harness.cluster import Cluster, http_get
from harness.http_proxy import Request, Response
from harness.object_stores import AZURITE, GCS_EMULATOR, MINIO, Azurite, GcsEmulator, Minio, ObjectStore
from harness.process import Arg, Daemons, run, wait_for
from harness.protection import Protection

STORES = {Minio: {"conda": [MINIO]}, Azurite: {"npm": [AZURITE]}, GcsEmulator: {"pip": [GCS_EMULATOR]}}
TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=60s")
RESTORED = "127.0.0.21"
# A new cluster's first base is its empty state. The second one holds the data.
FREQUENT_BASES = "--backup-base-interval=1s"


def each_store(quick: type[ObjectStore] | None = None) -> pytest.MarkDecorator:
    """Runs a test on every store. All but `quick` are marked as slow."""
    cases = [
        pytest.param(kind, id=kind.scheme, marks=[pytest.mark.tools(**tools), *[pytest.mark.slow] * (kind != quick)])
        for kind, tools in STORES.items()
    ]
    return pytest.mark.parametrize("store", cases, indirect=True)


@pytest.fixture
def store(
    request: pytest.FixtureRequest, daemons: Daemons, work: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ObjectStore]:
    with closing(request.param(daemons, work)) as started:
        for name, value in started.env.items():
            monkeypatch.setenv(name, value)
        yield started


class Source(Cluster):
    """The cluster that is backed up."""

    def __init__(self, daemons: Daemons, work: Path, *flags: Arg, size: int = 1) -> None:
        super().__init__(daemons, work, size, lambda _: flags)
        self.data: dict[str, str] = {}
        """What the acknowledged puts have written."""

    def put(self, key: str, value: str = "value", *options: str) -> int:
        """Returns the revision."""
        endpoints = ",".join(self.endpoints[index] for index in self.running())
        result = run(QUORATE, "--endpoints", endpoints, *TIMEOUTS, "put", key, "-w=json", *options, stdin=value)
        self.data[key] = value
        return json.loads(result.stdout)["header"]["revision"]

    def fill(self) -> int:
        """Writes enough incompressible data for a snapshot to need a multipart upload. Returns the last revision."""
        return [self.put(f"large{index}", os.urandom(600_000).hex()) for index in range(16)][-1]

    def running(self) -> list[int]:
        return [index for index, member in self.members.items() if member.process.poll() is None]

    def metric(self, name: str) -> float:
        """The sum of a backup metric over the running members."""
        pages = (http_get(f"http://{self.addresses[index]}:2381/metrics")[1] for index in self.running())
        return sum(float(re.findall(rf"^quorate_backup_{name} (.+)", page, re.MULTILINE)[0]) for page in pages)

    def restart(self, *flags: Arg) -> None:
        """Kills the only member, and starts it with other flags."""
        self.members[0].kill()
        self.flags = lambda _: flags
        self.start(0)
        self.wait_ready(0)


class Restored:
    """Restores into new directories, and serves the latest one."""

    def __init__(self, daemons: Daemons, work: Path) -> None:
        self._daemons, self._server = daemons, None
        self._directories = (work / f"restored{number}" for number in itertools.count())

    def restore(self, *command: Arg, key: Path | None = None) -> dict[str, str]:
        """Returns the keys and their values."""
        if self._server:
            self._server.kill()
        peer, client = f"http://{RESTORED}:2380", f"http://{RESTORED}:2379"
        member = ["--data-dir", next(self._directories), "--name=restored", f"--initial-advertise-peer-urls={peer}"]
        member += [f"--initial-cluster=restored={peer}", *(["--encryption-key-file", key] if key else [])]
        run(QUORATE, *command, *member)
        urls = (f"--listen-peer-urls={peer}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}")
        self._server = self._daemons.start("restored", QUORATE, "server", *member, *urls)
        wait_for("the restored member", lambda: http_get(f"{client}/readyz")[0] == 200)
        lines = self.cli("get", "", "--prefix").splitlines()
        return dict(zip(lines[::2], lines[1::2], strict=True))

    def cli(self, *args: Arg) -> str:
        return run(QUORATE, f"--endpoints={RESTORED}:2379", *TIMEOUTS, *args).stdout


@pytest.fixture
def restored(daemons: Daemons, work: Path) -> Restored:
    return Restored(daemons, work)


def assert_complete(store: ObjectStore, source: Source, restored: Restored) -> None:
    """The archive verifies, has no gap, and restores every acknowledged put."""
    store.wait_for_revision(source.put("last"))
    assert len(store.windows()) == 1 and source.metric("gaps_total") == 0
    run(QUORATE, "backup", "verify", store.url)
    assert restored.restore("backup", "restore", store.url) == source.data


def assert_restore_fails(work: Path, *command: Arg) -> str:
    """Returns the error message."""
    parent = work / "failed"
    parent.mkdir(exist_ok=True)
    result = run(QUORATE, *command, "--data-dir", parent / "data", check=False)
    assert result.returncode != 0 and "panicked" not in result.stderr
    assert list(parent.iterdir()) == []
    return result.stderr


def is_part(request: Request) -> bool:
    return "partNumber" in request.query or request.query.get("comp") == "block"


@each_store(quick=Minio)
def test_restores_the_moment_before_a_mistake_across_a_leader_crash(store, daemons, work, restored):
    source = Source(daemons, work, "--backup-url", store.url, size=3)
    store.wait_for_revision(first := source.put("first"))
    lease = source.cli("lease", "grant", 3600).stdout.split()[1]
    source.cli("role", "add", "reader")
    source.cli("user", "add", "alice", "--no-password")
    source.cli("user", "grant-role", "alice", "reader")
    leader = source.leader()

    def reject_uploads(request: Request) -> Response:
        return store.throttled if request.method == "PUT" else store.forward(request)

    # The leader dies with writes that it could not upload.
    store.intercept = reject_uploads
    source.put("app/leased", "value", f"--lease={lease}")
    before, moment = dict(source.data), datetime.now(UTC).isoformat()
    source.cli("del", "app/", "--prefix")
    del source.data["app/leased"]
    source.members[leader].kill()
    store.intercept = store.forward
    wait_for("the next leader to upload", lambda: source.metric("active") == 1)

    assert_complete(store, source, restored)
    assert restored.restore("backup", "restore", store.url, "--to-revision", first) == {"first": "value"}
    assert restored.restore("backup", "restore", store.url, "--to-time", moment) == before
    assert "app/leased" in restored.cli("lease", "timetolive", lease, "--keys")
    assert "reader" in restored.cli("user", "get", "alice")


@each_store()
def test_snapshots_are_saved_to_and_restored_from_a_url(store, daemons, work, restored):
    source, url = Source(daemons, work), f"{store.url}/snapshot.db"
    revision = source.fill()
    requests = []
    store.intercept = lambda request: requests.append(is_part(request)) or store.forward(request)

    source.cli(*TIMEOUTS, "snapshot", "save", url)

    assert store.objects() == ["cluster/snapshot.db"] and requests.count(True) > 1
    assert json.loads(run(QUORATE, "snapshot", "status", url, "-w=json").stdout)["revision"] == revision
    assert restored.restore("snapshot", "restore", url) == source.data
    assert "absent.db" in assert_restore_fails(work, "snapshot", "restore", f"{store.url}/absent.db")

    # A failed upload leaves the previous object as it was.
    store.intercept = lambda request: Response(403) if is_part(request) else store.forward(request)
    source.put("newer")
    assert source.cli(*TIMEOUTS, "snapshot", "save", url, check=False).returncode != 0
    assert store.incomplete_uploads() == 0
    assert json.loads(run(QUORATE, "snapshot", "status", url, "-w=json").stdout)["revision"] == revision


@each_store()
def test_listings_of_many_pages(store, daemons, work, restored):
    continued = []

    def paged(request: Request) -> Response:
        if not store.is_listing(request):
            return store.forward(request)
        continued.extend(request.query.keys() & {"continuation-token", "marker"})
        return store.list_page(request, 2)

    store.intercept = paged
    source = Source(daemons, work, "--backup-url", store.url)
    for index in range(7):
        store.wait_for_revision(source.put(f"key{index}"))
    assert len(store.objects("/log/")) > 4

    # The restarted member finds the end of the archive on the last page.
    continued.clear()
    source.restart("--backup-url", store.url)
    wait_for("the member to list a second page", lambda: continued)
    assert_complete(store, source, restored)
    assert len(store.objects("/base/")) == 1


@each_store()
def test_throttled_requests_are_retried(store, daemons, work, restored):
    attempts, methods = Counter(), set()

    def throttle(request: Request) -> Response:
        """Refuses two attempts at a request every 10 s. A fixed share could always hit the same one of two clients."""
        key = request.method, request.target, time.monotonic() // 10
        attempts[key] += 1
        if attempts[key] > 2:
            return store.forward(request)
        methods.add("part" if is_part(request) else "list" if store.is_listing(request) else request.method)
        return store.throttled

    source = Source(daemons, work)
    source.fill()
    store.intercept = throttle
    source.restart("--backup-url", store.url, FREQUENT_BASES)
    wait_for("a base with the data", lambda: len(store.objects("/base/")) > 1)
    assert_complete(store, source, restored)
    assert methods >= {"part", "list", "PUT", "GET"}


@each_store()
@pytest.mark.parametrize("outage", ["hangs", "resets", "denies"])
def test_writes_continue_during_an_outage_and_are_archived_afterwards(store, outage, daemons, work, restored):
    source = Source(daemons, work, "--backup-url", store.url)
    store.wait_for_revision(source.put("before"))
    attempted, over = threading.Event(), threading.Event()

    def fail(_: Request) -> Response:
        attempted.set()
        if outage == "denies":
            return Response(403)
        if outage == "hangs":
            over.wait()
        raise ConnectionResetError

    store.intercept = fail
    source.put("first")
    wait_for("an upload to start", attempted.is_set)
    source.fill()
    wait_for("the lag to grow", lambda: source.metric("lag_seconds") > 3)
    if outage == "denies":
        wait_for("a failure to be counted", lambda: source.metric("failures_total") > 0)

    store.intercept = store.forward
    over.set()
    assert_complete(store, source, restored)
    wait_for("the lag to end", lambda: source.metric("lag_seconds") == 0)


@each_store()
@pytest.mark.parametrize("fault", ["part-rejected", "part-unacknowledged", "commit-unacknowledged", "member-killed"])
def test_interrupted_multipart_upload_is_repeated(store, fault, daemons, work, restored):
    source = Source(daemons, work)
    source.fill()
    parts, interrupted = itertools.count(1), threading.Event()

    def interrupt(request: Request) -> Response:
        """Fails the second part, or the request that completes the upload."""
        if fault == "commit-unacknowledged":
            is_target = b"<BlockList" in request.body[:100] or b"<CompleteMultipartUpload" in request.body[:100]
        else:
            is_target = is_part(request) and next(parts) == 2
        if not is_target or interrupted.is_set():
            return store.forward(request)
        try:
            if fault == "part-rejected":
                return Response(400)
            if fault == "member-killed":
                source.members[0].kill()
            else:
                store.forward(request)
            raise ConnectionResetError
        finally:
            interrupted.set()

    store.intercept = interrupt
    source.members[0].kill()
    source.flags = lambda _: ["--backup-url", store.url, FREQUENT_BASES]
    source.start(0)
    wait_for("the interruption", interrupted.is_set)
    if fault == "member-killed":
        assert len(store.objects("/base/")) == 1
        run(QUORATE, "backup", "verify", store.url)
        source.start(0)
    source.wait_ready(0)

    wait_for("a base with the data", lambda: len(store.objects("/base/")) > 1)
    assert_complete(store, source, restored)
    if fault != "member-killed":
        wait_for("the failed upload to be aborted", lambda: store.incomplete_uploads() == 0)


@each_store()
def test_retention_deletes_old_objects_and_keeps_the_archive_restorable(store, daemons, work, restored):
    source = Source(daemons, work, "--backup-url", store.url, "--backup-retention=3s", "--backup-base-interval=2s")
    store.wait_for_revision(source.put("first"))
    store.wait_for_revision(first := source.put("second"))
    oldest, keys = set(store.objects("/base/") + store.objects("/log/")), itertools.count()

    def write_until_expired() -> bool:
        source.put(f"key{next(keys)}")
        return not oldest & set(store.objects())

    wait_for("the oldest objects to be deleted", write_until_expired, timeout=180)
    assert source.metric("failures_total") == 0
    # With the default retention, nothing more is deleted while the commands below read the archive.
    source.restart("--backup-url", store.url)
    assert_complete(store, source, restored)
    assert_restore_fails(work, "backup", "restore", store.url, "--to-revision", first - 1)


@each_store()
def test_bad_objects_are_errors_and_broken_downloads_are_resumed(store, daemons, work, restored):
    source = Source(daemons, work, "--backup-url", store.url)
    for index in range(4):
        store.wait_for_revision(revision := source.put(f"key{index}"))
    source.members[0].kill()
    restore = ("backup", "restore", store.url, "--to-revision", revision)

    for name in (store.objects("/base/")[0], store.objects("/log/")[-2]):
        content = store.call("GET", f"/{name}")
        middle = len(content) // 2
        for bad in (content[:middle], content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1 :]):
            store.call("PUT", f"/{name}", bad)
            assert Path(name).name in assert_restore_fails(work, *restore)
            assert run(QUORATE, "backup", "verify", store.url, check=False).returncode != 0
        store.call("DELETE", f"/{name}")
        assert_restore_fails(work, *restore)
        assert run(QUORATE, "backup", "verify", store.url, check=False).returncode != 0
        store.call("PUT", f"/{name}", content)

    broken = set()

    def break_first_download(request: Request) -> Response:
        response = store.forward(request)
        if request.method != "GET" or store.is_listing(request) or request.path in broken:
            return response
        broken.add(request.path)
        return Response(response.status, response.headers, response.body[: len(response.body) // 2])

    store.intercept = break_first_download
    assert restored.restore(*restore) == source.data
    assert len(broken) > 1


@each_store()
def test_encrypted_archive_reveals_neither_keys_nor_values(store, daemons, work, restored):
    protection = Protection(store, work)
    encryption = ("--encryption-key-file", protection.key_file)
    source = Source(daemons, work, *encryption)
    source.put("confidential-base-key", "confidential-base-value")
    source.restart("--backup-url", store.url, *encryption)
    protection.assert_in_use()
    store.wait_for_revision(source.put("confidential-log-key", "confidential-log-value"))

    assert not [name for name in store.objects() if b"confidential" in store.call("GET", f"/{name}")]
    assert "encrypt" in assert_restore_fails(work, "backup", "restore", store.url)
    assert restored.restore("backup", "restore", store.url, key=protection.key_file) == source.data
