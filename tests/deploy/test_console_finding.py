"""What people look for in the console is near, and in words that they know."""

import time

from playwright.sync_api import expect

from harness.console import CHROMIUM, b64, button, call, contents, get, link, put, put_many, revert, visit
from harness.process import wait_for

pytestmark = CHROMIUM


def delete(member, key):
    call(member, "kv/deleterange", {"key": b64(key)})


def put_leased(member, key, lease):
    call(member, "kv/put", {"key": b64(key), "lease": lease})


def test_a_deletion_is_found_behind_released_locks_and_a_queue(page, member):
    keys = [f"app/{name}" for name in "abc"]
    put_many(member, keys)
    for key in keys:
        delete(member, key)
    put(member, "app/b", "written since")
    call(member, "lease/grant", {"ID": 7, "TTL": 3600})
    for number in range(30):
        put_leased(member, "locks/7", 7)
        delete(member, "locks/7")
        put(member, f"queue/{number}", "")
        delete(member, f"queue/{number}")
    visit(page, member, "changes/")
    expect(page.locator(".notice")).to_contain_text("Largest deletion: 3 keys under app/")
    link(page, "Bring back what is missing").click()
    revert(page, "2 keys")
    assert list(contents(member)) == [key.encode() for key in keys]
    assert get(member, "app/b") == b"written since"


def test_earlier_changes_are_filtered_by_time(page, member):
    for key in ("early", "wanted", "late"):
        put(member, key, "")
        second = int(time.time()) + 1
        wait_for("the next second", lambda second=second: time.time() > second + 0.05)
    visit(page, member, "changes/")
    lines = page.locator(".revisions li")
    expect(lines).to_contain_text(["late", "wanted", "early"])
    when = lines.nth(1).locator("time").inner_text()
    page.get_by_label("Until").fill(when)
    button(page, "Filter").click()
    expect(lines.locator(".code")).to_have_text(["wanted", "early"])
    page.get_by_label("Since").fill(when)
    button(page, "Filter").click()
    expect(lines.locator(".code")).to_have_text(["wanted"])
    page.get_by_label("Since").fill("yesterday")
    button(page, "Filter").click()
    expect(page.get_by_role("alert")).to_contain_text("Enter a valid time")


def test_live_changes_are_grouped_by_revision_and_hold_still_under_the_pointer(page, member):
    visit(page, member, "changes/")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    put_many(member, [f"app/{number}" for number in range(100)])
    rows = page.locator("tbody tr")
    expect(rows).to_contain_text(["100 keys under app/"])
    rows.hover()
    put(member, "later", "")
    expect(page.get_by_text("2 changes, paused while you point at the list")).to_be_visible()
    assert rows.count() == 1
    page.locator("h1").hover()
    expect(rows).to_contain_text(["later", "100 keys under app/"])
    for number in range(40):
        put(member, f"busy/{number}", "")
    expect(rows).to_have_count(42)
    expect(page.get_by_label("Only deletions")).to_be_in_viewport()


def test_leases_are_found_by_key_and_tell_a_holder_from_a_waiter(page, member):
    for lease, key in ((0xB, "locks/db/b"), (0xA, "locks/db/a"), (0xC, "cafe")):
        call(member, "lease/grant", {"ID": lease, "TTL": 3600})
        put_leased(member, key, lease)
    visit(page, member, "leases/")
    keys = page.locator("tbody .stack")
    for wanted, found in (("cafe", ["cafe"]), ("locks/db", ["locks/db/b Holder", "locks/db/a Waiter 1"])):
        page.get_by_label("Lease ID, key or prefix").fill(wanted)
        button(page, "Find").click()
        expect(keys).to_have_text(found)
    call(member, "lease/revoke", {"ID": 0xB})
    expect(keys).to_have_text(["locks/db/b", "locks/db/a Holder"])
    visit(page, member, "leases/nothing")
    expect(page.get_by_text("No such lease")).to_be_visible()


def test_usage_breaks_down_keys_with_other_separators(page, member):
    put_many(member, ["user:17:name", "user:17:mail", "user:18:name", "config/a.b"])
    visit(page, member, "usage/")
    names = page.locator("tbody td:first-child")
    expect(names).to_have_text(["user:", "Keys on this level"])
    page.get_by_label("Separator").select_option("/")
    expect(names).to_have_text(["Keys on this level", "config/"])
    page.get_by_label("Separator").select_option(":")
    link(page, "user:").click()
    expect(names).to_have_text(["user:17:", "user:18:"])


def test_a_number_out_of_range_is_explained(page, member):
    visit(page, member, "new/key")
    page.get_by_label("Time to live").fill("1" + "0" * 19)
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text("is out of range")


def test_a_long_name_keeps_its_characters_and_the_other_columns(page, member):
    put(member, "語" * 100, "")
    member.cli("keyspace", "create", "w" * 63)
    visit(page, member, "keys/")
    expect(page.locator("tbody a")).to_have_text("語" * 67 + "…")
    page.set_viewport_size({"width": 900, "height": 800})
    visit(page, member, "keyspaces/")
    expect(link(page, "w" * 63)).to_be_visible()
    assert page.locator(".scroll").evaluate("table => table.scrollWidth - table.clientWidth") == 0
