"""The console's diffs and versions show every change, and nothing else."""

import json

from playwright.sync_api import expect

from harness.cluster import Cluster
from harness.console import CHROMIUM, FLAGS, button, get, link, put, revert, visit
from harness.process import wait_for

pytestmark = CHROMIUM


def newest_version(page, member, key, *values):
    for value in values:
        put(member, key, value)
    visit(page, member, f"history/{key}")
    expect(page.locator(".breadcrumbs")).to_contain_text(key)
    return page.locator(".version").first


def test_a_diff_has_every_change_and_no_other(page, member):
    routes = [{"path": f"/r{number}", "port": number} for number in range(260)]
    documents = [json.dumps({"first": mark, "routes": routes, "last": mark}) for mark in (1, 2)]
    version = newest_version(page, member, "routes", *documents)
    expect(version.locator("del, ins")).to_have_text(['- "first": 1,', '+ "first": 2,', '- "last": 1', '+ "last": 2'])

    fields = {f"field{number}": 0 for number in range(400)}
    changed = {f"field{number}": 1 for number in range(0, 400, 10)}
    version = newest_version(page, member, "fields", json.dumps(fields), json.dumps(fields | changed))
    expect(version.locator("ins")).to_have_text([f'+ "{name}": 1,' for name in changed])
    expect(version).to_contain_text("40 lines removed, 40 added")

    version = newest_version(page, member, "long", *("é" * 3000 + word + "x" * 3000 for word in ("old", "new")))
    expect(version.locator("mark")).to_have_text(["old", "new"])

    version = newest_version(page, member, "ends", '{\n"a": 1\n}', '{\r\n"a": 2\r\n}')
    expect(version.locator("ins")).to_have_text(["+ {␍", '+ "a": 2␍'])


def test_a_long_diff_continues_on_request(page, member):
    values = ("\n".join(f"{word} {number}" for number in range(1100)) for word in ("old", "new"))
    version = newest_version(page, member, "lines", *values)
    expect(version).to_contain_text("1,100 lines removed, 1,100 added")
    expect(version.locator("ins")).to_have_count(1000)
    button(version, "Show more changes").click()
    expect(version.locator("ins").last).to_have_text("+ new 1099")


def test_each_version_can_be_seen_whole_even_without_a_diff(page, member):
    lines = "".join(f"line {number}\n" for number in range(50))
    page.route("**/ui/diff", lambda route: route.fulfill(status=429, body="too many values"))
    version = newest_version(page, member, "text", f"{lines}old", f"{lines}new")
    expect(version).to_contain_text("The changes are not shown. Too many values.")
    for side, end in (("Old value", "old"), ("New value", "new")):
        button(version, side).click()
        expect(version.locator("pre")).to_have_js_property("textContent", lines + end)


def test_compacted_versions_come_from_the_backup(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: FLAGS)
    put(member, "gone", "before the backup")
    member.members[0].stop()
    member.flags = lambda _: [*FLAGS, f"--backup-url=file://{work}/b", "--backup-revert-without-auth"]
    member.start(0)
    member.wait_ready(0)
    wait_for("a base", lambda: "restorable" in member.cli("backup", "list", f"file://{work}/b", check=False).stdout)
    for key, value in (("gone", "last"), ("kept", "one"), ("kept", "two")):
        put(member, key, value)
    member.cli("del", "gone")
    member.cli("compaction", put(member, "other", ""))

    visit(page, member, "history/kept")
    expect(page.locator(".version pre")).to_have_text(["two"])
    button(page, "Read older versions from the backup").click()
    expect(page.locator("del, ins")).to_have_text(["- one", "+ two", "+ one"])

    visit(page, member, "history/gone")
    expect(page.locator(".version")).to_contain_text(["Deleted", "+ last", "before the backup"])
    link(page, "Revert to this").last.click()
    revert(page, "1 key")
    assert get(member, "gone") == b"before the backup"
