"""The console's revert: against `quorate revert`, from a deletion, from S3, and under a Kubernetes API server."""

import json
import ssl
import urllib.request
from contextlib import closing

import pytest
from playwright.sync_api import expect

from harness import kubernetes
from harness.cluster import Cluster
from harness.console import (
    CHROMIUM,
    FLAGS,
    b64,
    button,
    call,
    contents,
    enable_auth,
    fact,
    get,
    link,
    put,
    put_many,
    revert,
    sign_in,
    visit,
)
from harness.object_stores import MINIO, Minio
from harness.process import run, wait_for

pytestmark = CHROMIUM

ALIVE = 1
ENDED = 2
# Each key at the point, and now. A value is its text and its lease.
THEN = {"same": "old", "changed": "old", "changed2": "old", "deleted": "old", "emptied": "old", "empty": ""}
THEN |= {"leased": ("old", ALIVE), "expired": ("old", ENDED), "leased-now": "old", "deep/er/deleted": "old"}
NOW = {"same": "old", "changed": "new", "changed2": "new", "emptied": "", "added": "new", "lock": ("new", ALIVE)}
NOW |= {"leased-now": ("new", ALIVE)}
MISSING = {"deleted": "old", "empty": "", "deep/er/deleted": "old"}
DIFFERENT = MISSING | {"changed": "old", "changed2": "old", "emptied": "old", "added": None}
LEASED = {"leased": ("old", ALIVE), "leased-now": "old", "lock": None}
# The console's view, the command's options, the path, and what both must write. None deletes a key.
CASES = [
    ("revert", "", "", DIFFERENT),
    ("revert", "--include-leased", "", DIFFERENT | LEASED),
    ("revert", "", "changed", {"changed": "old", "changed2": "old"}),
    ("revert", "", "same", {}),
    ("revert-missing", "--only-missing", "", MISSING),
    ("revert-missing", "--only-missing --include-leased", "", MISSING | {"leased": ("old", ALIVE)}),
    ("revert-key", "--exact", "changed", {"changed": "old"}),
    ("revert-key", "--exact", "added", {"added": None}),
    ("revert-key", "--exact", "expired", {}),
    ("revert-missing-key", "--exact --only-missing", "changed", {}),
]


def stored(value):
    text, lease = value if isinstance(value, tuple) else (value, None)
    return b64(text) or None, lease and str(lease)


def write(member, values):
    """Makes one transaction, in which None deletes a key. Returns its revision."""

    def operation(key, value):
        if value is None:
            return {"request_delete_range": {"key": b64(key)}}
        return {"request_put": {"key": b64(key), **dict(zip(("value", "lease"), stored(value), strict=True))}}

    operations = [operation(key, value) for key, value in values.items()]
    return int(call(member, "kv/txn", {"success": operations})["header"]["revision"])


def test_the_console_and_the_command_revert_alike(page, member):
    call(member, "lease/grant", {"ID": ALIVE, "TTL": 3600})
    for number, (view, options, path, writes) in enumerate(CASES):
        for tool in ("command", "console"):
            prefix = f"{tool}/{number}/"
            call(member, "lease/grant", {"ID": ENDED, "TTL": 3600})
            revision = write(member, {prefix + key: value for key, value in THEN.items()})
            write(member, {prefix + key: value for key, value in (dict.fromkeys(THEN) | NOW).items()})
            call(member, "lease/revoke", {"ID": ENDED})
            expected = contents(member) | {(prefix + key).encode(): stored(it or "") for key, it in writes.items()}
            for key in (key for key, value in writes.items() if value is None):
                del expected[(prefix + key).encode()]

            if tool == "command":
                # It exits with 1 after skipping a leased key.
                member.cli("revert", prefix + path, f"--to-revision={revision}", "--yes", *options.split(), check=False)
            else:
                visit(page, member, f"{view}/{revision}/{prefix}{path}")
                expect(page.locator(".breadcrumbs")).to_contain_text(prefix)
                if "--include-leased" in options:
                    button(page, "Include leased keys").click()
                if writes:
                    revert(page, f"{len(writes)} key{'s' * (len(writes) > 1)}")
                else:
                    expect(page.locator(".facts, .empty")).to_be_visible()
                    expect(page.get_by_role("button", name="Revert")).to_have_count(0)
            assert contents(member) == expected, (tool, view, options, path)


def test_undoing_a_deletion_brings_back_all_of_it_and_nothing_else(page, member):
    put_many(member, [f"customers/{region}/{index:03}" for region in range(5) for index in range(100)])
    put(member, "customers/gone-later", "v")
    put(member, "other", "v")
    member.cli("del", "customers/0", "customers/5")
    member.cli("del", "customers/gone-later")
    for key in ("customers/0/000", "customers/2/later", "other"):
        put(member, key, "newer")
    newer = contents(member)

    visit(page, member, "history/customers/2/050")
    link(page, "Undo this deletion").click()
    expect(fact(page, "Skip")).to_have_text("1")
    expect(page.locator(".card:has-text('1 key created again') a")).to_have_text(["customers/0/000"])
    revert(page, "499 keys")
    assert len(contents(member)) == len(newer) + 499 and newer.items() <= contents(member).items()


def test_a_transaction_on_distant_keys_is_undone_alone(page, member):
    write(member, {"a": "old", "m": "old", "z": "old"})
    write(member, {"a": "mistake", "z": None})
    write(member, {"m": "newer"})
    write(member, {"n": "newer"})
    visit(page, member, "changes/")
    page.locator(".revisions li", has_text="Revision 3").get_by_role("link", name="Revert to before this").click()
    revert(page, "2 keys")
    assert [get(member, key) for key in "amnz"] == [b"old", b"newer", b"newer", b"old"]

    put(member, "m", "newest")
    link(page, "Undo").click()
    revert(page, "2 keys")
    assert [get(member, key) for key in "amnz"] == [b"mistake", b"newest", b"newer", None]


def test_a_restricted_user_undoes_their_part_of_a_deletion(page, member):
    write(member, {"app/a/1": "v", "app/b/1": "v", "secret": "v"})
    member.cli("del", "", "--prefix")
    enable_auth(member)
    visit(page, member, "history/app/a/1")
    sign_in(page, "ann", "pw")
    link(page, "Undo this deletion").click()
    revert(page, "2 keys")


def test_a_revert_whose_request_is_repeated_is_no_conflict(page, member):
    revision = write(member, {"a": "old", "b": "old"})
    write(member, {"a": "new", "b": None})
    visit(page, member, f"revert/{revision}/")
    # As a browser does if the connection closes before the reply.
    page.route("**/kv/txn", lambda route: (route.fetch(), route.continue_()))
    revert(page, "2 keys")


@pytest.mark.slow
@pytest.mark.tools(conda=[MINIO])
def test_a_compacted_deletion_is_undone_from_s3(page, daemons, work, monkeypatch):
    with closing(Minio(daemons, work)) as store:
        for name, value in store.env.items():
            monkeypatch.setenv(name, value)
        flags = [*FLAGS, f"--backup-url={store.url}", "--backup-revert-without-auth"]
        member = Cluster(daemons, work, size=1, flags=lambda _: flags)
        wait_for("a base", lambda: store.objects("/base/"))
        before = put_many(member, [f"app/{index}" for index in range(3)])
        member.cli("del", "app/", "--prefix")
        last = put(member, "app/later", "kept")
        member.cli("compaction", last)
        wait_for("the archive", lambda: any(window["end"]["revision"] >= last for window in store.windows()))

        visit(page, member, f"revert-next/{before}/app/")
        expect(page.get_by_text("From the backup")).to_be_visible()
        revert(page, "3 keys")
        assert list(contents(member)) == [b"app/0", b"app/1", b"app/2", b"app/later"]


@pytest.fixture
def kube_api(member, daemons, work):
    """Starts an API server on `member`, and returns a function that calls it."""
    key = work / "service-accounts.key"
    tokens = work / "tokens.csv"
    certificates = work / "apiserver"
    run("openssl", "genrsa", "-out", key, "2048")
    tokens.write_text("admin,admin,admin,system:masters\n")
    daemons.start(
        "kube-apiserver",
        *("kube-apiserver", f"--etcd-servers={member.endpoints[0]}", "--cert-dir", certificates),
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"),
        *(f"--service-cluster-ip-range={kubernetes.SERVICE_SUBNET}", "--token-auth-file", tokens),
        *("--service-account-issuer=https://kubernetes.example", "--service-account-key-file", key),
        *("--service-account-signing-key-file", key),
    )

    def request(path, body=None):
        headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
        sent = urllib.request.Request(
            f"https://127.0.0.1:6443/api/v1/{path}", body and json.dumps(body).encode(), headers
        )
        with urllib.request.urlopen(
            sent, context=ssl.create_default_context(cafile=certificates / "apiserver.crt")
        ) as it:
            return json.load(it)

    wait_for("the API server", lambda: request("namespaces/default"), timeout=300)
    return request


@pytest.mark.slow
@pytest.mark.tools(apt=["openssl"], conda=kubernetes.CONDA[:1])
def test_an_api_server_reads_objects_after_an_edit_and_a_revert(page, member, kube_api):
    def listed():
        return {item["metadata"]["name"]: item["data"]["mode"] for item in kube_api(path)["items"]}

    path = "namespaces/default/configmaps"
    prefix = "/registry/configmaps/default/"
    for name in "ab":
        kube_api(path, {"metadata": {"name": name}, "data": {"mode": "fast"}})
    visit(page, member, f"edit/{prefix}a")
    page.get_by_label("Value").fill(get(member, f"{prefix}a").replace(b"fast", b"slow").hex())
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert listed() == {"a": "slow", "b": "fast"}

    link(page.locator("main"), "History").click()
    link(page, "Revert to this").first.click()
    revert(page, "1 key")
    assert listed() == {"a": "fast", "b": "fast"}

    visit(page, member, f"keys/{prefix}")
    button(page, "Delete prefix").click()
    button(page, "Delete 2 keys").click()
    expect(link(page, "Undo")).to_be_visible()
    kube_api(path, {"metadata": {"name": "c"}, "data": {"mode": "later"}})
    link(page, "Undo").click()
    revert(page, "2 keys")
    assert listed() == {"a": "fast", "b": "fast", "c": "later"}
