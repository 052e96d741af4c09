"""The web console in Chromium, against real members."""

import json
import os
import re
import signal
import time
import urllib.parse
from datetime import datetime

import pytest
from playwright.sync_api import expect

from harness import QUORATE
from harness.cluster import Cluster, http_get
from harness.console import (
    CHROMIUM,
    FLAGS,
    KUBERNETES,
    MARKUP,
    b64,
    button,
    call,
    confirm_revert,
    contents,
    enable_auth,
    fact,
    get,
    keyspaces,
    link,
    put,
    put_many,
    revert,
    select_keyspace,
    selector,
    sign_in,
    start_ui,
    try_put,
    visit,
)
from harness.process import run, wait_for

pytestmark = CHROMIUM


def test_a_user_signs_in_and_reaches_only_their_prefix(page, member):
    put(member, "app/mode", "fast")
    put(member, "secret/code", "1234")
    enable_auth(member)

    visit(page, member, "keys/")
    sign_in(page, "ann", "wrong")
    expect(page.get_by_role("alert")).to_contain_text("invalid user ID or password")
    sign_in(page, "ann", "pw")
    expect(page.locator("tbody tr")).to_have_text(["app/Read and write"])
    for view in ("usage/", "changes/", "keys/secret/"):
        visit(page, member, view)
        expect(page.get_by_text("You do not have permission")).to_be_visible()
    for view in ("key/secret/code", "history/secret/code"):
        visit(page, member, view)
        expect(page.get_by_role("alert")).to_contain_text("Permission denied")

    # A token that becomes invalid during an edit does not lose the edit.
    visit(page, member, "keys/")
    link(page, "app/").click()
    link(page, "mode").click()
    link(page, "Edit").click()
    page.get_by_label("Value").fill("slow")
    page.evaluate("sessionStorage.token = 'expired.1'")
    expect(page.get_by_text("Your session has expired")).to_be_visible()
    sign_in(page, "ann", "pw")
    button(page, "Save").click()
    expect(page.locator("pre")).to_have_text("slow")

    button(page, "Sign out").click()
    expect(page.get_by_text("This cluster requires authentication")).to_be_visible()
    expect(page.locator("pre")).to_have_count(0)


def test_an_edit_does_not_overwrite_a_concurrent_change(page, member):
    member.cli("put", "mode", "old", "--ttl", "1h")
    visit(page, member, "edit/mode")
    page.get_by_label("Value").fill("mine")
    member.cli("put", "mode", "theirs", "--ignore-lease")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Conflict")
    expect(page.locator(".diff > *")).to_have_text(["- theirs", "+ mine"])
    assert get(member, "mode") == b"theirs"

    button(page, "Overwrite").click()
    expect(page.locator("pre")).to_have_text("mine")
    expect(fact(page, "Lease")).not_to_have_text("None")

    put(member, "mode", "changed again")
    button(page, "Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("alert")).to_contain_text("not deleted")

    visit(page, member, "new/mode")
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text("already exists")
    assert get(member, "mode") == b"changed again"


def test_markup_and_binary_data_stay_data(page, daemons, work):
    name, zone = "<b>n1", "<i>zone"
    flags = [*FLAGS, f"--name={name}", f"--zone={zone}", f"--initial-cluster={name}=http://127.0.0.11:2380"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags)
    visit(page, member, "cluster/")
    expect(page.locator("tbody tr")).to_contain_text([re.compile(f"{name}.*Leader{zone}")])

    visit(page, member, "changes/")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    binary = b"\xff\x00#?%41 \\x41\xe2\x80\xae" + "é".encode()
    shown = r"\xff\x00#?%41 \x5cx41\xe2\x80\xaeé"
    member.cli("put", f"{MARKUP}/{MARKUP}", MARKUP, "--ttl", "1h")
    put(member, binary, b"\x00\xfe\r\n")
    for view in ("changes/", "leases/", "usage/", "keys/"):
        visit(page, member, view)
        expect(page.locator("tbody")).to_contain_text(MARKUP)
        expect(page.locator("main img, main b, main i")).to_have_count(0)

    link(page, shown).click()
    expect(page.locator("pre")).to_contain_text("000000  00 fe 0d 0a")
    link(page, "Edit").click()
    button(page, "Text").click()
    expect(page.get_by_role("alert")).to_contain_text("cannot be edited as text")
    page.get_by_label("Value").fill("00 f")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("not valid hex")
    page.get_by_label("Value").fill("00 ff 80")
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert get(member, binary) == b"\x00\xff\x80"

    # The displayed form of a key can be typed back in.
    visit(page, member, "new/")
    page.get_by_label("Key", exact=True).fill(shown + "2")
    page.get_by_label("Value").fill('{"big":12345678901234567890123,"text":"<b> a,{ "}')
    button(page, "Create").click()
    expect(page.locator("pre")).to_have_js_property(
        "textContent", '{\n  "big": 12345678901234567890123,\n  "text": "<b> a,{ "\n}'
    )
    assert get(member, binary + b"2") is not None


def test_history_shows_diffs_and_reverts_to_a_version(page, member):
    for version in range(25):
        put(member, "config", json.dumps({"name": "a", "replicas": version}))
    member.cli("del", "config")
    visit(page, member, "history/config")
    expect(page.locator(".version").first).to_contain_text("Deleted")
    button(page, "Show older versions").click()
    expect(page.locator(".version")).to_have_count(26)
    version = page.get_by_role("region", name="Revision 5", exact=True)
    expect(version.locator("del, ins")).to_have_text(['- "replicas": 2', '+ "replicas": 3'])
    put(member, "config2", "kept")
    link(version, "Revert to this").click()
    revert(page, "1 key")
    assert get(member, "config") == b'{"name": "a", "replicas": 3}'
    assert get(member, "config2") == b"kept"

    # The oldest version can be reverted to although the revision that wrote it is compacted.
    member.cli("compaction", put(member, "other", ""))
    put(member, "config", "broken")
    visit(page, member, "history/config")
    link(page, "Revert to this").click()
    revert(page, "1 key")
    assert get(member, "config") == b'{"name": "a", "replicas": 3}'


def test_a_revert_is_previewed_writes_all_keys_or_none_and_is_undone(page, member):
    deleted = f"app/{MARKUP}".encode() + b"\xff"
    for key in ("app/changed", deleted, "app/raced", "app/recreated"):
        put(member, key, "old")
    for lease, key in enumerate(("app/leased", "app/ended", "app/ending"), 1):
        call(member, "lease/grant", {"ID": lease, "TTL": 3600})
        call(member, "kv/put", {"key": b64(key), "value": b64("old"), "lease": lease})
    revision = put(member, "app0", "old")
    original = contents(member)
    member.cli("del", "app/", "--prefix")
    for key in ("app/added", "app/changed", "app/raced", "app0"):
        put(member, key, "new")
    call(member, "lease/revoke", {"ID": 2})

    visit(page, member, "keys/app/")
    link(page, "Revert").click()
    for wrong, error in (("0", "at least 1"), ("1,000", "future revision")):
        page.get_by_label("Or revision").fill(wrong)
        button(page, "Preview").click()
        expect(page.get_by_role("alert")).to_contain_text(error)
    visit(page, member, "history/app/leased")
    link(page, "Undo this deletion").click()
    button(page, "Every difference").click()
    expect(page.locator(".facts dd")).to_have_text([str(revision), "2", "2", "1", "3"])
    expect(page.locator(".card:has-text('2 keys with a lease') a")).to_have_text(["app/ending", "app/leased"])
    expect(page.get_by_text(re.compile(r"Keyspace default of cluster \w+ goes back to .* ago"))).to_be_visible()
    page.get_by_label("Or revision").fill("2")
    expect(button(page, "Revert 5 keys")).to_have_count(0)
    page.get_by_label("Or revision").fill(str(revision))
    button(page, "Preview").click()
    button(page, "Include leased keys").click()
    expect(page.locator(".facts dd")).to_have_text([str(revision), "4", "2", "1", "1"])
    expect(page.get_by_text("This revert is atomic")).to_be_visible()
    expect(page.locator("summary").first).to_contain_text(MARKUP)
    page.get_by_text("app/changed").click()
    expect(page.locator("del, ins")).to_have_text(["- new", "+ old"])
    button(page, "Revert 7 keys").click()
    button(page, "Cancel").click()
    assert get(member, "app/changed") == b"new"

    call(member, "lease/revoke", {"ID": 3})
    put(member, "app/raced", "theirs")
    last = put(member, "app/recreated", "theirs")
    before = contents(member)
    confirm_revert(page, "7 keys")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    expect(page.locator(".card:has-text('Left alone: 2 keys') a")).to_have_text(["app/raced", "app/recreated"])
    assert contents(member) == before

    button(page, "Preview again").click()
    expect(page.locator(".card:has-text('Skipped: 2 keys') a")).to_have_text(["app/ended", "app/ending"])
    button(page, "Include leased keys").click()
    for key in ("app/raced", "app/recreated"):
        page.get_by_text(key).click()
        button(page, "Leave this key out").click()
    confirm_revert(page, "4 keys")
    expect(page.get_by_text(f"Reverted 4 keys. To undo this, revert to revision {last}.")).to_be_visible()
    reverted = {key: original[key] for key in (b"app/changed", deleted, b"app/leased")}
    assert contents(member) == reverted | {key: before[key] for key in (b"app/raced", b"app/recreated", b"app0")}
    link(page, "Undo").click()
    button(page, "Include leased keys").click()
    revert(page, "4 keys")
    assert contents(member) == before

    visit(page, member, f"revert/{revision}//app/")
    expect(page.get_by_text("No key matches")).to_be_visible()
    visit(page, member, f"revert-key/{revision}/app/ended")
    button(page, "Preview the value only").click()
    revert(page, "1 key")
    assert contents(member)[b"app/ended"] == (b64("old"), None)


def test_a_revert_in_several_transactions_continues_after_an_interruption(page, member):
    put_many(member, [f"jobs/{index:04}" for index in range(9 * 128)])
    for index, size in enumerate((600_000, 600_000, 1_400_000)):
        put(member, f"jobs/large{index}", "x" * size)
    original = contents(member)
    visit(page, member, "keys/jobs/")
    button(page, "Delete prefix").click()
    button(page, "Delete 1,155 keys").click()
    link(page, "Undo").click()
    expect(page.get_by_text("not atomic: it takes 12 transactions")).to_be_visible()

    page.route("**/kv/txn", lambda route: route.abort() if get(member, "jobs/0000") else route.continue_())
    confirm_revert(page, "1,155 keys")
    expect(page.get_by_role("alert")).to_contain_text("128 of 1,155 keys")
    page.unroute("**/kv/txn")
    button(page, "Preview the rest").click()
    expect(button(page, "Revert 1,027 keys")).to_be_visible()
    put(member, "jobs/0500", "theirs")
    confirm_revert(page, "1,027 keys")
    expect(page.get_by_text("Reverted 1,026 keys.")).to_be_visible()
    assert contents(member) == original | {b"jobs/0500": (b64("theirs"), None)}


def test_a_revert_that_exceeds_the_quota_writes_nothing(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, "--quota-backend-bytes=4000000"])
    revisions = [put(member, f"large/{index}", "x" * 600_000) for index in range(4)]
    member.cli("del", "large/", "--prefix")
    visit(page, member, f"revert/{revisions[-1]}/large/")
    confirm_revert(page, "4 keys")
    expect(page.get_by_role("alert")).to_contain_text("raise its quota")
    assert contents(member) == {}


def test_a_revert_beyond_the_limit_shows_a_command_that_does_it(page, member):
    put(member, "kept", "v")
    put_many(member, [f"it's $HOME/é/{index}" for index in range(10_001)])
    visit(page, member, "revert/1/it's $HOME/")
    expect(page.locator("pre")).to_contain_text(r"quorate revert 'it'\''s $HOME/' --to-revision 1 --cluster-id ")
    visit(page, member, "revert/2/it's $HOME/é/")
    expect(page.locator("pre")).to_contain_text("--to-revision 2")
    arguments = page.locator("pre").inner_text().removeprefix("quorate")
    run("bash", "-c", f"{QUORATE} {arguments} --yes --endpoints {member.endpoints[0]}")
    assert list(contents(member)) == [b"kept"]


def test_a_time_from_the_history_is_reverted_to_even_after_compaction(page, daemons, work):
    flags = [*FLAGS, f"--backup-url=file://{work}/b", "--backup-revert-without-auth"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags)
    revision = put_many(member, ["app/a", "app/ab", "app/b"])
    second = int(time.time()) + 1
    wait_for("the next second", lambda: time.time() > second)
    member.cli("del", "app/", "--prefix")
    visit(page, member, "history/app/a")
    deletion = page.locator(".version time").first.inner_text()
    assert second <= datetime.fromisoformat(f"{deletion}+05:30").timestamp() <= time.time()

    visit(page, member, "revert//app/")
    page.get_by_label("Time (").fill("2026-02-30 12:00")
    button(page, "Preview").click()
    expect(page.get_by_role("alert")).to_contain_text("Enter a valid time")
    page.get_by_label("Time (").fill(deletion)
    button(page, "Preview").click()
    expect(page.locator(".facts dd")).to_have_text([str(revision), "3", "0", "0", "0"])
    by_time = page.url

    member.cli("compaction", put(member, "other", ""))
    wait_for(
        "the archive",
        lambda: f"to {revision + 2}" in member.cli("backup", "list", f"file://{work}/b", check=False).stdout,
    )
    visit(page, member, f"revert-key/{revision}/app/a")
    expect(page.get_by_text("From the backup")).to_be_visible()
    revert(page, "1 key")
    assert list(contents(member)) == [b"app/a", b"other"]
    button(page, "Preview").click()
    expect(page.get_by_text("Nothing to revert")).to_be_visible()
    page.goto(by_time)
    revert(page, "2 keys")
    assert list(contents(member)) == [b"app/a", b"app/ab", b"app/b", b"other"]

    visit(page, member, "revert/2001-01-01T00:00:00Z/app/")
    expect(page.get_by_role("alert")).to_contain_text("no record of that time")


def test_a_compacted_deletion_is_found_and_undone_from_the_history_tab(page, daemons, work):
    flags = [*FLAGS, f"--backup-url=file://{work}/b", "--backup-revert-without-auth"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags)
    wait_for("a base", lambda: "restorable" in member.cli("backup", "list", f"file://{work}/b", check=False).stdout)
    put_many(member, [f"app/{MARKUP}{number}" for number in range(3)])
    member.cli("del", "app/", "--prefix")
    member.cli("compaction", put(member, "other", ""))
    put(member, MARKUP, "")
    visit(page, member, "changes/")
    lines = page.locator(".revisions li")
    expect(lines).to_contain_text([MARKUP])
    expect(page.get_by_text("Older changes have been compacted")).to_be_visible()

    button(page, "Read older changes from the backup").click()
    expect(lines).to_contain_text([MARKUP, "other", "Deleted3 keys under app/", "Written3 keys under app/"])
    expect(page.get_by_text("There are no earlier changes")).to_be_visible()
    expect(page.locator("main img")).to_have_count(0)
    lines.nth(2).get_by_role("link", name="Revert to before this").click()
    revert(page, "3 keys")
    assert len(contents(member)) == 5


def test_a_reader_can_preview_a_revert_but_neither_write_nor_locate_the_backup(page, daemons, work):
    url = f"file://{work}/archive"
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, f"--backup-url={url}"])
    revision = put(member, "mode", "old")
    put(member, "mode", "new")
    for line in [
        "keyspace create team-a --open",
        "role add reader",
        "role grant-permission reader read mode",
        "user add ann:pw",
        "user grant-role ann reader",
        "user add root:pw",
        "user grant-role root root",
        "auth enable",
    ]:
        member.cli(*line.split())
    visit(page, member, f"revert-key/{revision}/mode")
    sign_in(page, "ann", "pw")
    confirm_revert(page, "1 key")
    expect(page.get_by_role("alert")).to_contain_text("Permission denied. Nothing was written.")

    for query in ("?keyspace=team-a", ""):
        page.goto(f"{member.endpoints[0]}/ui/{query}#/backup/")
        expect(fact(page, "Restorable")).to_contain_text(" to ")
        with page.expect_response("**/quorate/overview") as response:
            expect(fact(page, "Location")).to_have_text("Shown to the default keyspace's root")
        assert url not in response.value.text()
    button(page, "Sign out").click()
    sign_in(page, "root", "pw")
    expect(fact(page, "Location")).to_have_text(url)


def test_json_is_edited_indented_and_keeps_its_form(page, member):
    indented = '{\n  "id": 12345678901234567890,\n  "a": " b "\n}'
    one_line = '{"id": 12345678901234567890, "a": " b "}\n'
    for stored, typed, saved in [
        (one_line, indented, one_line),
        (one_line, indented.replace("b", "c"), '{"id":12345678901234567890,"a":" c "}\n'),
        (indented, indented.replace("b", "c"), indented.replace("b", "c")),
    ]:
        put(member, "config", stored)
        visit(page, member, "edit/config")
        expect(page.get_by_label("Value")).to_have_value(indented)
        page.get_by_label("Value").fill(typed)
        button(page, "Save").click()
        expect(page.get_by_text("Saved.")).to_be_visible()
        assert get(member, "config") == saved.encode()


def test_managed_fields_are_folded_in_a_diff(page, member):
    for manager, replicas in (("a", 1), ("b", 2), ("c", 2)):
        metadata = {"name": "w", "managedFields": [{"manager": manager, "operation": "Update"}]}
        spec = {"managedFields": [replicas]}
        put(member, "w", json.dumps({"apiVersion": "v1", "kind": "Widget", "metadata": metadata, "spec": spec}))
    visit(page, member, "history/w")
    expect(page.locator(".version").first).to_contain_text("Only managedFields differs.")
    version = page.locator(".version").nth(1)
    expect(version.locator("ins")).to_have_text(["+ - 2"])
    button(version, "Show managedFields").click()
    expect(version.locator("ins")).to_have_text(["+ - manager: b", "+ - 2"])


def test_the_header_names_the_cluster_and_the_user_on_one_line(page, member):
    cluster_id = f"{int(call(member, 'quorate/overview', {})['cluster_id']):016x}"
    visit(page, member, "keys/")
    expect(page.locator("#cluster > *")).to_have_text(["127.0.0.11:2379", f"Cluster {cluster_id[:8]}"])
    expect(page.locator("#account")).to_have_text("Anonymous")
    user = "<b>" + "long" * 20
    for line in [f"user add {user}:pw", "user add root:pw", "user grant-role root root", "auth enable"]:
        member.cli(*line.split())
    sign_in(page, user, "pw")
    expect(page.locator("#account bdi")).to_have_text(user)
    assert page.locator("header").bounding_box()["height"] <= link(page, "Keys").bounding_box()["height"] + 1
    for width in (1280, 1160, 800, 360):
        page.set_viewport_size({"width": width, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") == width


def test_kubernetes_values_are_decoded_in_the_feed_the_key_and_its_history(page, member):
    visit(page, member, "changes/")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    stored = {"web": ["deployment-1", "deployment-2"], "settings": ["configmap"], "secret": ["secret"]}
    for key, names in stored.items():
        for name in names:
            put(member, key, (KUBERNETES / f"{name}.bin").read_bytes())
    put(member, "damaged", (KUBERNETES / "lease.bin").read_bytes()[:100])
    expect(page.locator("tbody tr").last).to_contain_text("apps/v1 Deployment default/web")

    visit(page, member, "key/settings")
    expect(page.locator("pre")).to_contain_text("managedFields: …")
    button(page, "Show managedFields").click()
    expect(page.locator("pre")).to_have_js_property("textContent", (KUBERNETES / "configmap.yaml").read_text())
    expect(page.locator("main img")).to_have_count(0)
    button(page, "Hex").click()
    expect(page.locator("pre")).to_contain_text("000000  6b 38 73 00")
    visit(page, member, "key/secret")
    expect(page.locator("pre")).to_contain_text("encryptedByAPIServer:")
    visit(page, member, "key/damaged")
    expect(page.get_by_text("Cannot decode this Kubernetes value: it is truncated.")).to_be_visible()
    expect(page.locator("pre")).to_contain_text("000000  6b 38 73 00")

    visit(page, member, "history/web")
    changes = ["- generation: 1", "+ generation: 2", "- replicas: 2", "+ replicas: 0"]
    expect(page.locator(".version").first.locator("del, ins")).to_have_text(changes)


def test_broken_json_replaces_valid_json_only_after_a_warning(page, member):
    put(member, "config", '{"a": 1}')
    visit(page, member, "edit/config")
    page.get_by_label("Value").fill('{"a": 1,}')
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("Save invalid JSON?")
    page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    expect(page.get_by_label("Value")).to_be_focused()
    assert get(member, "config") == b'{"a": 1}'
    button(page, "Save").click()
    button(page, "Save anyway").click()
    expect(page.locator("pre")).to_have_text('{"a": 1,}')

    # There is no warning over a value that is not JSON, or for valid JSON.
    for value in ("{", "[1]", "[2]"):
        link(page, "Edit").click()
        page.get_by_label("Value").fill(value)
        button(page, "Save").click()
        expect(page.get_by_text("Saved.")).to_be_visible()
        assert get(member, "config") == value.encode()


@pytest.mark.slow
def test_a_search_stops_at_its_limits_and_continues_on_request(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, "--max-txn-ops=10000"])
    for start in range(0, 51_000, 8500):
        puts = [{"request_put": {"key": b64(f"a/{index:05}")}} for index in range(start, start + 8500)]
        call(member, "kv/txn", {"success": puts})
    for key in ("a/z/100% Größe", "b/z/100% Größe"):
        put(member, key, "")
    status = page.locator("main [role=status]")

    visit(page, member, "keys/a/")
    page.get_by_label("Words in the key").fill("GRÖ z/100%")
    page.keyboard.press("Enter")
    expect(status).to_have_text("Found 0 keys among the first 50,000 of 51,001.")
    button(page, "Search further").click()
    expect(status).to_have_text("Found 1 key among 51,001.")
    expect(page.locator("tbody a")).to_have_text(["a/z/100% Größe"])
    expect(button(page, "Search further")).to_be_hidden()

    page.get_by_label("Words in the key").fill("a/0")
    page.keyboard.press("Enter")
    expect(status).to_have_text("Found 100 keys among the first 100 of 51,001.")
    button(page, "Search further").click()
    expect(page.locator("tbody a")).to_have_text([f"a/{index:05}" for index in range(200)])


def test_backups_and_quotas_are_shown_for_each_keyspace(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, "--zone=eu", f"--backup-url=file://{work}/b"])
    (work / "not-a-directory").touch()
    member.cli("keyspace", "create", "covered", "--quota", "500MB")
    member.cli("keyspace", "create", "failing", "--backup-url", f"file://{work}/not-a-directory/b")
    member.cli("keyspace", "create", "zoned", "--zones", "eu")
    visit(page, member, "keyspaces/")
    rows = ["DefaultUp to date", "500 MBUp to date", "DefaultFailing", "DefaultOff"]
    expect(page.locator("tbody tr")).to_contain_text(rows)

    link(page, "Backup").click()
    expect(fact(page, "State")).to_have_text("Up to date")
    expect(fact(page, "Last base snapshot")).to_contain_text("ago")
    rows = ["n1Uploading", "default", "coveredUp to dateThe cluster's archive", "failingFailing", "zonedOff"]
    expect(page.locator("tbody tr")).to_contain_text(rows)
    expect(page.get_by_text("keyspace zoned has no backup")).to_be_visible()
    select_keyspace(page, "zoned")
    expect(page.get_by_text("Keyspace zoned has no backup")).to_be_visible()
    select_keyspace(page, "covered")
    expect(fact(page, "State")).to_have_text("Up to date")


def test_a_backup_is_up_to_date_only_if_no_finding_can_concern_it(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, f"--backup-url=file://{work}/b"])
    member.cli("keyspace", "create", "shop")
    findings = []

    def add_findings(route):
        """A real backup is behind only after a minute."""
        overview = route.fetch().json()
        overview["members"][0]["report"]["backup"]["lag_millis"] = "61000"
        route.fulfill(json={**overview, "findings": findings})

    page.route("**/quorate/overview", add_findings)
    visit(page, member, "backup/")
    for severity, cause, names, default, shop in [
        ("WARNING", "backup_lag", [], "1 min 1 s behind", "Up to date"),
        ("CRITICAL", "backup_lag", ["a", "shop"], "Up to date", "behind"),
        ("WARNING", "of_a_later_version", [], "Needs attention", "Needs attention"),
        ("WARNING", "of_a_later_version", ["shop"], "Up to date", "Needs attention"),
        ("WARNING", "of_a_later_version", ["a", "b"], "Up to date", "Up to date"),
        ("OK", "backup_unchecked", [], "Unknown", "Unknown"),
    ]:
        finding = {"severity": severity, "check": "backup", "cause": cause, "keyspaces": names}
        findings[:] = [{**finding, "message": "any wording", "remedy": "Wait"}]
        expect(fact(page, "State")).to_have_text(default)
        expect(page.locator("tbody tr", has=link(page, "shop"))).to_contain_text(shop)
    page.unroute_all(behavior="ignoreErrors")


def test_a_prefix_is_paged_counted_and_deleted_by_keyboard(page, member):
    for batch in range(3):
        puts = [{"request_put": {"key": b64(f"jobs/{batch}{index:02}"), "value": b64("v")}} for index in range(50)]
        call(member, "kv/txn", {"success": puts})
    put(member, "jobs0", "outside")
    visit(page, member, "usage/")
    expect(page.locator("tbody tr").first).to_contain_text("jobs/1501.35 kB")

    visit(page, member, "keys/")
    link(page, "jobs/").press("Enter")
    expect(page.locator("tbody tr")).to_have_count(100)
    button(page, "Show more").press("Enter")
    expect(link(page, "200")).to_be_focused()

    dialog = page.get_by_role("dialog")
    for keys, confirm in ((150, False), (150, True), (151, True)):
        button(page, "Delete prefix").press("Enter")
        expect(dialog).to_contain_text(f"Delete {keys} keys?")
        expect(button(page, "Cancel")).to_be_focused()
        if confirm:
            put(member, "jobs/late", "")
            page.keyboard.press("Tab")
        page.keyboard.press("Enter")
        expect(dialog).to_have_count(0)
        if (keys, confirm) == (150, True):
            expect(page.get_by_role("alert")).to_contain_text("nothing was deleted")
            button(page, "Show more").click()
            expect(page.locator("tbody tr")).to_have_count(151)
    expect(page.get_by_text("Deleted 151 keys.")).to_be_visible()
    assert member.cli("ls").stdout == "jobs0\n"


def test_the_load_view_names_prefixes_as_text(page, member):
    visit(page, member, "load/")
    put(member, "<b>jobs/1", "v")
    expect(page.get_by_role("cell", name="<b>jobs/")).to_be_visible()
    expect(page.get_by_role("cell", name="127.0.0.1")).to_be_visible()
    expect(page.locator("th:first-child")).to_have_text(["Keyspace", "Client", "Prefix"])
    expect(page.locator("td:empty")).to_have_count(0)


def test_a_keyspace_is_created_changed_and_deleted(page, member):
    visit(page, member, "keyspaces/")
    link(page, "New keyspace").click()
    name = page.get_by_label("Name", exact=True)
    name.fill("Team A")
    expect(page.locator("main input:invalid")).to_have_count(1)
    name.fill("team-a")
    page.get_by_label("Replicas").fill("2")
    page.get_by_label("Quota in MiB").fill("64")
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text("Cannot place 2 replicas")
    page.get_by_label("Replicas").fill("1")
    button(page, "Create").click()
    expect(page.get_by_text("Created.")).to_be_visible()
    expect(fact(page, "State")).to_have_text("Healthy")
    expect(page.locator("tbody tr")).to_contain_text(["n1Leader"])
    expect(page.get_by_label("Quota in MiB")).to_have_value("64")

    # Saving sends only the edited fields, so it keeps a concurrent change to another.
    member.cli("keyspace", "update", "team-a", "--quota", "128MiB")
    page.get_by_label("Rate limit").fill("500")
    page.get_by_label("Retention in seconds").fill("60")
    page.get_by_label("Retention in revisions").fill("1000")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("not both")
    page.get_by_label("Retention in seconds").fill("")
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    expect(page.get_by_label("Quota in MiB")).to_have_value("128")
    settings = {"replicas": 1, "quota_bytes": str(128 << 20), "requests_per_second": 500, "retention_revisions": "1000"}
    assert keyspaces(member)["team-a"]["settings"] == {**settings, "has_chosen_replicas": True}

    link(page, "Keyspaces").click()
    expect(page.locator("tbody tr")).to_contain_text(["defaultHealthy0", "team-aHealthy0"])
    member.cli("--keyspace", "team-a", "put", "k", "v")
    expect(page.locator("tbody tr")).to_contain_text(["defaultHealthy0", "team-aHealthy1"])
    link(page, "default").click()
    expect(page.locator("main h1")).to_have_text("Keyspace default")
    expect(page.locator("main form")).to_have_count(0)

    visit(page, member, "keyspace/team-a")
    page.get_by_label("Type its name to confirm").fill("team-b")
    button(page, "Delete keyspace").click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was deleted")
    assert "team-a" in keyspaces(member)
    page.get_by_label("Type its name to confirm").fill("team-a")
    button(page, "Delete keyspace").click()
    expect(page.get_by_text("Deleted team-a.")).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(1)
    assert list(keyspaces(member)) == ["default"]


def test_a_keyspace_is_protected_deleted_undeleted_and_purged(page, member):
    def delete(name, purge=False):
        visit(page, member, f"keyspace/{name}")
        page.get_by_label("Type its name to confirm").fill(name)
        page.get_by_label("Erase it at once").set_checked(purge)
        button(page, "Delete keyspace").click()
        expect(page.locator("#notices")).to_contain_text("Its data is erased" if purge else "The trash keeps it for")
        link(page, "Trash").click()

    member.cli("keyspace", "create", "team-a", "--protect")
    member.cli("--keyspace=team-a", "put", "k", "v")
    visit(page, member, "keyspace/team-a")
    expect(page.get_by_text("It is protected.")).to_be_visible()
    page.get_by_label("Protect from deletion").uncheck()
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    delete("team-a")
    expect(page.get_by_role("form", name="Deleted keyspace team-a")).to_contain_text("It has 1 key")

    member.cli("keyspace", "create", "team-a")
    button(page, "Undelete").click()
    expect(page.get_by_role("alert")).to_contain_text("exists")
    page.get_by_label("Undelete as").fill("team-b")
    button(page, "Undelete").click()
    expect(page.locator("#notices")).to_have_text("Undeleted.")
    assert member.cli("--keyspace=team-b", "get", "k").stdout == "k\nv\n"

    delete("team-a", purge=True)
    expect(page.get_by_text("No deleted keyspaces")).to_be_visible()
    delete("team-b")
    button(page, "Purge").click()
    button(page.get_by_role("dialog"), "Purge").click()
    expect(page.get_by_text("No deleted keyspaces")).to_be_visible()


def test_the_selector_switches_keyspaces_and_never_falls_back(page, member):
    member.cli("keyspace", "create", "team-a")
    put(member, "mode", "of default")
    member.cli("--keyspace", "team-a", "put", "mode", "of team-a")
    visit(page, member, "key/mode")
    expect(page.locator("pre")).to_have_text("of default")
    selector(page).focus()
    expect(page.locator("#keyspaces option")).to_have_count(2)
    expect(page.locator("#keyspaces option").last).to_have_attribute("value", "team-a")

    select_keyspace(page, "team-a")
    expect(page).to_have_url(f"{member.endpoints[0]}/ui/?keyspace=team-a#/keys/")
    link(page, "mode").click()
    expect(page.locator("pre")).to_have_text("of team-a")
    link(page, "Edit").click()
    page.get_by_label("Value").fill("edited")
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert member.cli("--keyspace", "team-a", "get", "mode").stdout == "mode\nedited\n"
    assert get(member, "mode") == b"of default"

    link(page, "Keyspaces").click()
    link(page, "Switch to it").click()
    expect(selector(page)).to_have_value("")
    link(page, "team-a").click()
    link(page, "Open").click()
    expect(selector(page)).to_have_value("team-a")

    select_keyspace(page, "missing")
    expect(page.get_by_role("alert")).to_contain_text('"missing" does not exist')
    expect(page.locator("#status")).to_have_text("No such keyspace")
    expect(link(page, "mode")).to_have_count(0)
    select_keyspace(page, "default")
    link(page, "mode").click()
    expect(page.locator("pre")).to_have_text("of default")


def test_a_new_keyspace_has_its_own_password_and_sign_in(page, member):
    for line in ["user add root:pw", "user grant-role root root", "auth enable"]:
        member.cli(*line.split())
    visit(page, member, "keyspaces/")
    sign_in(page, "root", "pw")
    link(page, "New keyspace").click()
    page.get_by_label("Name", exact=True).fill("team-a")
    button(page, "Create").click()
    password = page.locator(".card:has(h2:text-is('Root password')) code").inner_text()
    link(page, "Continue").click()
    link(page, "Open").click()
    expect(page.get_by_text("Keyspace team-a requires authentication")).to_be_visible()
    sign_in(page, "root", "pw")
    expect(page.get_by_role("alert")).to_contain_text("invalid user ID or password")
    sign_in(page, "root", password)
    expect(button(page, "Sign out")).to_be_visible()

    select_keyspace(page, "default")
    button(page, "Sign out").click()
    expect(page.get_by_text("This cluster requires authentication")).to_be_visible()
    select_keyspace(page, "team-a")
    expect(page.get_by_text("Keyspace team-a requires authentication")).to_be_visible()


def test_markup_in_keyspace_pages_stays_text(page, daemons, work):
    name, zone = "<b>n1", '"><i>zone'
    flags = [*FLAGS, f"--name={name}", f"--zone={zone}", f"--initial-cluster={name}=http://127.0.0.11:2380"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags)
    injected = page.locator("main img, main b, main i, .tools img")

    visit(page, member, "new-keyspace/")
    page.get_by_label("Name", exact=True).fill("team-a")
    page.get_by_label("Zones").fill(MARKUP)
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text(MARKUP)
    expect(injected).to_have_count(0)
    page.get_by_label("Zones").fill(f"{zone}, {MARKUP}")
    button(page, "Create").click()
    expect(page.locator("tbody tr")).to_contain_text([f"{name}Leader{zone}"])
    expect(page.get_by_label("Zones")).to_have_value(f"{zone}, {MARKUP}")
    expect(injected).to_have_count(0)

    # Draining the only member is a placement problem, whose text names the zones.
    call(member, "quorate/member/drain", {"member_id": keyspaces(member)["team-a"]["replicas"][0]["member_id"]})
    expect(page.locator("main .notice.warning")).to_contain_text(MARKUP)
    expect(injected).to_have_count(0)
    link(page, "Keyspaces").click()
    expect(page.locator("tbody tr").last).to_contain_text(re.compile(f"Degraded.*{name}.*{re.escape(MARKUP)}"))
    expect(injected).to_have_count(0)

    # A link can put any text where a keyspace's name belongs.
    for address in (f"#/keyspace/{urllib.parse.quote(MARKUP)}", f"?keyspace={urllib.parse.quote(MARKUP)}#/keys/"):
        page.goto(f"{member.endpoints[0]}/ui/{address}")
        expect(page.get_by_role("alert")).to_contain_text("name")
        expect(injected).to_have_count(0)
    expect(selector(page)).to_have_value(MARKUP)


def test_no_view_overflows_a_narrow_screen(page, member):
    key = "a/" + "long" * 40
    member.cli("put", key, "value " * 100, "--ttl", "1h")
    keyspace = "long" * 15
    member.cli("keyspace", "create", keyspace)
    page.set_viewport_size({"width": 360, "height": 640})
    backgrounds, lists = set(), ("changes/", "leases/", "usage/", "keyspaces/", "backup/", "search/long/")
    forms = (f"edit/{key}", "new/", f"keyspace/{keyspace}", "new-keyspace/", "revert-next/1/a/", "trash/", "load/")
    for view in ("cluster/", "keys/a/", f"key/{key}", f"history/{key}", *forms, *lists):
        page.emulate_media(color_scheme="dark" if len(backgrounds) % 2 else "light")
        page.goto("about:blank")
        visit(page, member, view)
        expect(page.locator("main h1")).to_be_visible()
        expect(page.locator(".loading")).to_have_count(0)
        assert page.evaluate("document.documentElement.scrollWidth") == 360, view
        backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
    assert len(backgrounds) == 2


def test_a_failover_and_a_lost_quorum_are_shown(page, daemons, work):
    cluster = Cluster(daemons, work, flags=lambda index: [*FLAGS, f"--zone=z{index}", f"--backup-url=file://{work}/b"])
    wait_for("a write", lambda: try_put(cluster, "kept"))
    leader = cluster.leader()
    own, third = (index for index in range(3) if index != leader)
    visit(page, cluster, "cluster/", own)
    expect(page.locator("tbody tr")).to_contain_text(["z0", "z1", "z2"])
    expect(fact(page, "Backup")).to_contain_text("Up to date")
    feed = page.context.new_page()
    visit(feed, cluster, "changes/", own)
    expect(feed.get_by_text("Live", exact=True)).to_be_visible()

    cluster.members[leader].kill()
    expect(page.locator("tbody tr").nth(leader)).to_contain_text(f"Downz{leader}")
    expect(fact(page, "Leader")).to_have_text(re.compile(f"n[{own + 1}{third + 1}]"))
    expect(page.get_by_text(f"member n{leader + 1} is down")).to_be_visible()
    latency = page.locator(".chart").nth(1).locator("path.writes")
    wait_for("a write in the chart", lambda: try_put(cluster, "after") and latency.get_attribute("d"))
    expect(feed.locator("tbody tr").first).to_contain_text("after")

    cluster.members[third].kill()
    expect(page.get_by_text("no quorum: 1 of 3 voters up")).to_be_visible()
    link(page, "Keys").click()
    expect(link(page, "kept")).to_be_visible()
    expect(page.get_by_text("may be out of date")).to_be_visible()

    link(page, "Cluster").click()
    cluster.members[own].kill()
    expect(page.get_by_role("alert")).to_contain_text("This member does not respond")
    for index in range(3):
        cluster.start(index)
    expect(fact(page, "Voters up")).to_have_text("3 of 3")
    wait_for("a write", lambda: try_put(cluster, "resumed"))
    expect(feed.locator("tbody tr").first).to_contain_text("resumed")
    expect(feed.locator("tbody tr").last).to_contain_text("after")


def test_the_demo_links_to_its_console_and_keeps_other_pages_out(page, daemons, work):
    demo = daemons.start("demo", QUORATE, "demo", "--dir", work / "demo", "--base-port", 4000)
    leader_pid = wait_for("the introduction", lambda: re.search(r"kill -9 (\d+)", demo.output()))[1]
    url = re.search(r"Open the console: (\S+)/ui/", demo.output())[1]

    # Another member's pages are another origin.
    other = next(f"http://127.0.0.1:{port}" for port in (4000, 4002) if not url.endswith(str(port)))
    wait_for("the other member", lambda: http_get(f"{other}/version")[0] == 200)
    page.goto(f"{other}/version")
    with page.expect_response(f"{url}/v3/kv/put") as response:
        request = {"method": "POST", "mode": "no-cors", "body": json.dumps({"key": b64("intruder")})}
        page.evaluate("([url, request]) => fetch(url, request).then(() => {})", [f"{url}/v3/kv/put", request])
    assert response.value.status == 403
    assert page.request.get(f"{url}/ui/", headers={"Host": "rebound.example"}).status == 421

    page.goto(url)
    expect(fact(page, "Voters up")).to_have_text("3 of 3")
    expect(fact(page, "Revision")).to_have_text("1")
    # The demo is paused so that it does not restart the member between two polls.
    demo.process.send_signal(signal.SIGSTOP)
    os.kill(int(leader_pid), signal.SIGKILL)
    expect(fact(page, "Voters up")).to_have_text("2 of 3")
    expect(fact(page, "Leader")).to_have_text(re.compile(r"n\d"))
    demo.process.send_signal(signal.SIGCONT)
    expect(page.get_by_text("is back").first).to_be_visible()
    demo.stop()


@pytest.mark.slow
def test_ui_signs_in_with_a_client_certificate_and_fails_over(page, daemons, work):
    certs = work / "certs"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts=127.0.0.11,127.0.0.12,127.0.0.13")
    # The members serve neither the console nor the gateway.
    flags = ["--client-cert-auth", "--enable-grpc-gateway=false", f"--trusted-ca-file={certs}/ca.crt"]
    flags += [f"--cert-file={certs}/member.crt", f"--key-file={certs}/member.key"]
    tls = [f"--cacert={certs}/ca.crt", f"--cert={certs}/client.crt", f"--key={certs}/client.key"]
    cluster = Cluster(daemons, work, flags=lambda _: flags, client_tls=tls)
    wait_for("a write", lambda: try_put(cluster, "before"))
    cluster.cli("keyspace", "create", "team-a", "--open")
    for line in ["user add root --no-password", "user grant-role root root", "auth enable"]:
        cluster.cli(*line.split())
    endpoints = "--endpoints=" + ",".join(cluster.endpoints)
    without_certificate = run(QUORATE, "ui", endpoints, tls[0], "--command-timeout=1s", check=False)
    assert (without_certificate.returncode, without_certificate.stdout) == (1, "")

    ui, links = start_ui(daemons, endpoints, *tls)
    page.goto(links(0))
    expect(fact(page, "Voters up")).to_have_text("3 of 3")
    expect(page.locator("#account bdi")).to_have_text("root")
    assert "code" not in page.url and page.context.cookies() == []
    feed = page.context.new_page()
    feed.goto(page.url.replace("cluster", "changes"))
    expect(feed.get_by_text("Live", exact=True)).to_be_visible()

    own = int(page.locator("tr:has-text('serves this page') bdi").inner_text()[1:]) - 1
    cluster.members[own].kill()
    expect(fact(page, "Voters up")).to_have_text("2 of 3")
    wait_for("a write", lambda: try_put(cluster, "after"))
    expect(feed.locator("tbody tr").first).to_contain_text("after")

    wait_for("a write", lambda: cluster.cli("--keyspace=team-a", "put", "k", "v", check=False).returncode == 0)
    select_keyspace(page, "team-a")
    link(page, "Keys").click()
    link(page, "k").click()
    link(page, "Edit").click()
    page.get_by_label("Value").fill("edited")
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert cluster.cli("--keyspace=team-a", "get", "k").stdout == "k\nedited\n"
    link(page.locator("main"), "History").click()
    link(page, "Revert to this").first.click()
    revert(page, "1 key")
    assert cluster.cli("--keyspace=team-a", "get", "k").stdout == "k\nv\n"

    assert ui.stop() == 0
    link(page, "Keys").click()
    expect(page.get_by_role("alert")).to_contain_text("`quorate ui` command does not respond")


def test_ui_admits_only_its_caller_and_keeps_their_password_to_one_keyspace(page, browser, daemons, work):
    member = Cluster(daemons, work, size=1)
    put(member, "lease", (KUBERNETES / "lease.bin").read_bytes())
    for line in ["user add root:pw", "user grant-role root root", "auth enable"]:
        member.cli(*line.split())
    created = member.cli("--user=root:pw", "keyspace", "create", "team-a", "-w", "json")
    _, links = start_ui(daemons, "--endpoints", member.endpoints[0], "--user=root:pw")
    origin = links(0).split("/ui/")[0]
    page.goto(links(0))
    expect(page.locator("#account bdi")).to_have_text("root")
    # This invalidates the proxy's token.
    change = ["user", "passwd", "root", "--interactive=false"]
    run(QUORATE, "--endpoints", member.endpoints[0], "--user=root:pw", *change, stdin="pw\n")
    link(page, "Keys").click()
    link(page, "lease").click()
    expect(page.locator("pre")).to_contain_text("kind: Lease")

    token = page.evaluate("JSON.parse(localStorage['quorate-ui']).token")
    for path, headers, status in [
        ("v3/kv/put", {}, 401),
        ("v3/kv/put", {"quorate-ui-token": links(1).split("=")[1]}, 401),
        ("v3/kv/put", {"quorate-ui-token": token, "Origin": member.endpoints[0]}, 403),
        ("v3/kv/put", {"quorate-ui-token": token, "Origin": "http://127.0.0.1:1"}, 403),
        ("v3/kv/put", {"quorate-ui-token": token, "Host": "rebound.example"}, 421),
        ("ui/decode", {}, 401),
        ("ui/session", {}, 401),
        ("v3/kv/range", {"quorate-ui-token": token}, 200),
    ]:
        response = page.request.post(f"{origin}/{path}", headers=headers, data={"key": b64("intruder")})
        assert response.status == status, (path, headers)
    assert page.request.get(f"{origin}/v3/kv/range").status == 405
    assert member.cli("--user=root:pw", "get", "intruder").stdout == ""

    with browser.new_context() as other:
        second = other.new_page()
        second.goto(links(0))
        expect(second.get_by_role("alert")).to_contain_text("not signed in")
        second.goto(links(1))
        expect(fact(second, "Voters up")).to_have_text("1 of 1")

    select_keyspace(page, "team-a")
    expect(page.get_by_text("Keyspace team-a requires authentication")).to_be_visible()
    sign_in(page, "root", json.loads(created.stdout)["root_password"])
    expect(page.get_by_text("No keys yet")).to_be_visible()
