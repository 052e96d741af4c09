"""The console's writes do what the user meant, and nothing that the user typed is lost on the way."""

import re

import pytest
from playwright.sync_api import expect

from harness.cluster import Cluster
from harness.console import (
    CHROMIUM,
    FLAGS,
    KUBERNETES,
    b64,
    button,
    call,
    contents,
    enable_auth,
    fact,
    get,
    keyspaces,
    link,
    put,
    put_many,
    revert,
    selector,
    sign_in,
    visit,
)
from harness.process import wait_for

pytestmark = CHROMIUM


def leases(member):
    return call(member, "lease/leases", {}).get("leases", [])


def version(member, key):
    return int(call(member, "kv/range", {"key": b64(key)})["kvs"][0]["version"])


def hold(page, path):
    """Holds the next request to `path`. Returns a function that waits for it, and returns its route."""
    held = []
    page.route(f"**/v3/{path}", lambda route: held.append(route), times=1)
    return lambda: wait_for("the request", lambda: page.wait_for_timeout(10) or held)[0]


def lose_reply(page, label):
    """Presses a button whose transaction is applied, but not answered."""
    page.route("**/kv/txn", lambda route: (route.fetch(), route.abort()), times=1)
    button(page, label).click()
    if label == "Delete":
        button(page.get_by_role("dialog"), label).click()
    expect(page.get_by_role("alert")).to_contain_text("does not respond. The change may or may not have been made.")


def leave_for_new_key(page):
    """Leaves an unsaved form, and types into another."""
    link(page, "Keys").click()
    button(page, "Leave").click()
    link(page, "New key").click()
    page.get_by_label("Value").fill("next")


def test_a_value_that_does_not_decode_is_saved_only_after_a_question(page, member):
    stored, dialog = (KUBERNETES / "lease.bin").read_bytes(), page.get_by_role("dialog")
    put(member, "lease", stored)
    visit(page, member, "edit/lease")
    for key in ("Control+End", "Backspace", "Backspace"):
        page.get_by_label("Value").press(key)
    button(page, "Save").click()
    expect(dialog).to_contain_text(re.compile("Save a damaged Kubernetes object.*truncated"))
    button(dialog, "Cancel").click()
    assert get(member, "lease") == stored
    button(page, "Save").click()
    button(page, "Save anyway").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert get(member, "lease") == stored[:-1]

    # A repair is not questioned, but a revert to the damaged version is.
    link(page, "Edit").click()
    page.get_by_label("Value").fill(stored.hex())
    button(page, "Save").click()
    expect(page.locator("pre")).to_contain_text("kind: Lease")
    visit(page, member, "revert-key/3/lease")
    button(page, "Revert 1 key").click()
    expect(dialog).to_contain_text("It writes a damaged Kubernetes object to lease.")

    secret = (KUBERNETES / "secret.bin").read_bytes()
    for key, value, edited, question in [
        ("secret", secret, secret[:-1].hex(), "Save changed ciphertext?"),
        ("widget", '{"apiVersion":"v1","kind":"Widget","metadata":{}}', "{}", "Save a damaged Kubernetes object?"),
    ]:
        put(member, key, value)
        visit(page, member, f"edit/{key}")
        page.get_by_label("Value").fill(edited)
        button(page, "Save").click()
        expect(dialog).to_contain_text(question)
        button(dialog, "Cancel").click()
        link(page, "Cancel").click()
        button(page, "Leave").click()
        expect(page.locator("main h1")).to_have_text("Key")


def test_a_revert_warns_of_a_damaged_object_behind_many_others(page, member):
    stored, keys = (KUBERNETES / "lease.bin").read_bytes(), [f"leases/{number:02}" for number in range(60)]
    put_many(member, keys)
    revision = put(member, "leases/last", stored[:-1])
    call(member, "kv/txn", {"success": [{"request_put": {"key": b64(key)}} for key in keys]})
    put(member, "leases/last", stored)
    visit(page, member, f"revert/{revision}/leases/")
    button(page, "Revert 61 keys").click()
    expect(page.get_by_role("dialog")).to_contain_text("It writes a damaged Kubernetes object to leases/last.")


def test_a_new_key_is_checked_and_leaves_no_lease_if_it_fails(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, "--max-request-bytes=2000"])
    visit(page, member, "new/config")
    page.get_by_label("Time to live").fill("3600")
    page.get_by_label("Value").fill("x" * 3000)
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text(re.compile("too large.*This attempt changed nothing"))
    assert leases(member) == []

    page.get_by_label("Value").fill('{"a": 1,}')
    button(page, "Create").click()
    expect(page.get_by_role("dialog")).to_contain_text("Save invalid JSON?")
    button(page, "Save anyway").click()
    expect(fact(page, "Lease")).not_to_have_text("None")
    assert len(leases(member)) == 1


def test_an_expired_key_is_created_again_with_its_time_to_live(page, member):
    member.cli("put", "session", "old", "--ttl", "1h")
    visit(page, member, "edit/session")
    page.get_by_label("Value").fill("new")
    call(member, "lease/revoke", leases(member)[0])
    button(page, "Save").click()
    expect(page.get_by_label("Time to live")).to_have_value("3600")
    button(page, "Create it again").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    lease = contents(member)[b"session"][1]
    assert call(member, "lease/timetolive", {"ID": lease})["grantedTTL"] == "3600"


def test_text_keeps_its_line_ends(page, member):
    put(member, "config", "a\r\nb\r\n")
    visit(page, member, "edit/config")
    page.get_by_label("Value").fill("a\nc\nd\n")
    button(page, "Save").click()
    expect(page.get_by_text("Saved.")).to_be_visible()
    assert get(member, "config") == b"a\r\nc\r\nd\r\n"

    put(member, "json", '{\r\n"a": 1\r\n}\r\n')
    visit(page, member, "key/json")
    expect(button(page, "JSON")).to_have_attribute("aria-pressed", "true")
    link(page, "Edit").click()
    expect(page.get_by_label("Value")).to_have_value('{\n"a": 1\n}\n')


def test_a_form_does_not_write_to_a_later_keyspace_of_the_same_name(page, member):
    def create():
        member.cli("keyspace", "create", "shop")
        member.cli("--keyspace=shop", "put", "k", "v")

    create()
    visit(page, member, "keyspace/shop")
    page.get_by_label("Rate limit").fill("5")
    editor = page.context.new_page()
    editor.goto(f"{member.endpoints[0]}/ui/?keyspace=shop#/edit/k")
    editor.get_by_label("Value").fill("edited")
    member.cli("keyspace", "delete", "shop", "--purge", "--yes")
    create()
    for tab in (page, editor):
        button(tab, "Save").click()
        expect(tab.locator("form [role=alert]")).to_contain_text("Another keyspace has taken")
    assert "requests_per_second" not in keyspaces(member)["shop"]["settings"]
    assert member.cli("--keyspace=shop", "get", "k").stdout == "k\nv\n"


def test_a_deleted_key_has_an_undo(page, member):
    put(member, "app/a", "old")
    visit(page, member, "key/app/a")
    button(page, "Delete").click()
    button(page.get_by_role("dialog"), "Delete").click()
    expect(link(page, "Undo")).to_be_visible()
    put(member, "app/b", "later")
    link(page, "Undo").click()
    revert(page, "1 key")
    assert (get(member, "app/a"), get(member, "app/b")) == (b"old", b"later")


def test_a_failed_deletion_states_its_own_outcome(page, member):
    visit(page, member, "new/mode")
    button(page, "Create").click()
    expect(page.locator("#notices")).to_have_text("Created.")
    button(page, "Delete").click()
    member.members[0].kill()
    button(page.get_by_role("dialog"), "Delete").click()
    expect(page.get_by_role("alert")).to_have_text("This member does not respond. This attempt changed nothing.")
    expect(page.locator("#notices")).to_be_empty()


def test_a_link_back_and_a_reload_ask_before_they_drop_text(page, member):
    # The fixture's page rejects the browser's own dialog.
    page, prompts = page.context.new_page(), []
    page.on("dialog", lambda dialog: (prompts.append(dialog.type), dialog.dismiss()))
    put(member, "mode", "old")
    visit(page, member, "keys/")
    link(page, "mode").click()
    link(page, "Edit").click()
    page.get_by_label("Value").press_sequentially("er")
    typed, address = page.get_by_label("Value").input_value(), page.url
    put(member, "mode", "theirs")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Conflict")

    for leave in (link(page, "Leases").click, lambda: page.evaluate("history.back()")):
        leave()
        button(page.get_by_role("dialog", name="Leave this page?"), "Cancel").click()
        expect(page).to_have_url(address)
    page.evaluate("setTimeout(() => location.reload())")
    wait_for("the browser's question", lambda: page.wait_for_timeout(10) or prompts)
    selector(page).fill("other")
    page.keyboard.press("Enter")
    expect(selector(page)).to_have_value("")
    assert set(prompts) == {"beforeunload"} and len(prompts) == 2
    expect(page.get_by_label("Value")).to_have_value(typed)
    expect(page.get_by_role("alert")).to_contain_text("Conflict")

    # Staying has kept the browser's history intact.
    page.evaluate("history.back()")
    button(page, "Leave").click()
    expect(page.locator("pre")).to_have_text("theirs")
    page.go_back()
    expect(page.locator("main h1")).to_have_text("Keys")


@pytest.mark.parametrize("outcome", ["Saved.", "does not respond", "Conflict"])
def test_a_slow_save_reports_above_the_next_page(page, member, outcome):
    put(member, "mode", "old")
    visit(page, member, "edit/mode")
    page.get_by_label("Value").fill("mine")
    request = hold(page, "kv/txn")
    button(page, "Save").click()
    route = request()
    page.get_by_label("Value").press("x")
    expect(page.get_by_label("Value")).to_have_value("mine")
    leave_for_new_key(page)
    if outcome == "Conflict":
        put(member, "mode", "theirs")
    route.abort() if outcome == "does not respond" else route.continue_()

    outcomes = page.locator("#outcomes")
    expect(outcomes).to_contain_text(re.compile(f"Edit key.*mode.*{outcome}"))
    if outcome == "Conflict":
        button(outcomes, "Overwrite").click()
        expect(outcomes).to_contain_text("Saved.")
    assert get(member, "mode") == (b"old" if outcome == "does not respond" else b"mine")
    expect(page.locator("main").get_by_label("Value")).to_have_value("next")
    button(outcomes, "Dismiss").click()
    expect(outcomes).to_be_hidden()


def test_nothing_can_be_typed_that_a_pending_overwrite_would_drop(page, member):
    put(member, "mode", "old")
    visit(page, member, "edit/mode")
    page.get_by_label("Value").fill("mine")
    put(member, "mode", "theirs")
    button(page, "Save").click()
    request = hold(page, "kv/txn")
    button(page, "Overwrite").click()
    route = request()
    page.get_by_label("Value").press("x")
    expect(page.get_by_label("Value")).to_have_value("mine")
    route.continue_()
    expect(page.get_by_text("Saved.")).to_be_visible()


def test_a_retry_after_a_lost_reply_is_no_conflict(page, member):
    visit(page, member, "new/mode")
    page.get_by_label("Value").fill("first")
    page.get_by_label("Time to live").fill("3600")
    lose_reply(page, "Create")
    button(page, "Create").click()
    expect(page.get_by_text("Created.")).to_be_visible()
    assert (version(member, "mode"), len(leases(member))) == (1, 1)

    for retyped, versions in (("same", 2), ("changed again", 4)):
        link(page, "Edit").click()
        page.get_by_label("Value").fill(retyped.split()[0])
        lose_reply(page, "Save")
        page.get_by_label("Value").fill(retyped)
        button(page, "Save").click()
        expect(page.locator("pre")).to_have_text(retyped)
        assert version(member, "mode") == versions

    put(member, "mode", "permanent")
    page.reload()
    lose_reply(page, "Delete")
    button(page, "Delete").click()
    button(page.get_by_role("dialog"), "Delete").click()
    link(page, "Undo").click()
    revert(page, "1 key")
    assert get(member, "mode") == b"permanent"


def test_a_generated_password_is_shown_wherever_the_user_is(page, member):
    enable_auth(member)
    visit(page, member, "new-keyspace/")
    sign_in(page, "root", "pw")
    page.get_by_label("Name", exact=True).fill("shop")
    request = hold(page, "quorate/keyspace/create")
    button(page, "Create").click()
    route = request()
    link(page, "Keys").click()
    button(page, "Leave").click()
    route.continue_()
    password = page.locator("#outcomes code")
    expect(password).to_be_visible()
    link(page, "Keyspaces").click()
    link(page, "New keyspace").click()
    member.cli("--keyspace=shop", f"--user=root:{password.inner_text()}", "put", "k", "v")

    page.get_by_label("Name", exact=True).fill("blog")
    button(page, "Create").click()
    expect(page.locator("main code")).to_be_visible()
    link(page, "Keys").click()
    expect(page.get_by_role("dialog")).to_contain_text("The root password cannot be shown again.")
