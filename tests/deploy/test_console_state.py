"""The console tells the current state from a stale one, also in an outage."""

import re
import time
from datetime import datetime

import pytest
from playwright.sync_api import expect

from harness import QUORATE
from harness.cluster import Cluster
from harness.console import (
    CHROMIUM,
    FLAGS,
    b64,
    button,
    call,
    enable_auth,
    fact,
    link,
    put,
    select_keyspace,
    sign_in,
    start_ui,
    try_put,
    visit,
)
from harness.process import run, wait_for

pytestmark = CHROMIUM


@pytest.mark.parametrize("user", [pytest.param([], marks=pytest.mark.slow), ["--user=root:pw"]], ids=["open", "auth"])
def test_ui_shows_the_one_member_that_is_back_after_an_outage(page, daemons, work, user):
    cluster = Cluster(daemons, work)
    wait_for("a write", lambda: try_put(cluster, "key"))
    if user:
        enable_auth(cluster)
    endpoints = "--endpoints=" + ",".join(cluster.endpoints)
    ui, links = start_ui(daemons, endpoints, *user)
    page.goto(links(0))
    expect(fact(page, "Voters up")).to_have_text("3 of 3")

    for member in cluster.members.values():
        member.kill()
    expect(page.get_by_role("alert")).to_contain_text("Cannot reach the member at http://127.0.0.1")
    cluster.start(1)
    expect(fact(page, "Voters up")).to_have_text("1 of 3")
    expect(page.locator("tbody tr")).to_contain_text(["n1Down", "n2 serves this pageFollower", "n3Down"])

    ui.stop()
    second = daemons.start("second-ui", QUORATE, "ui", "--command-timeout=60s", endpoints, *user)
    page.goto(wait_for("a link", lambda: re.search(r"http://\S+#code=\w+", second.output()))[0])
    expect(page.locator("#status")).to_have_text("No quorum")
    if user:
        wrong = run(QUORATE, "ui", "--command-timeout=60s", endpoints, "--user=root:wrong", check=False)
        assert "invalid user ID or password" in wrong.stderr


def test_a_dead_member_is_not_shown_as_the_leader(page, member):
    member.cli("put", "session", "1", "--ttl", "1h")
    visit(page, member, "cluster/")
    expect(fact(page, "Leader")).to_have_text("n1")
    leases = page.context.new_page()
    visit(leases, member, "leases/")
    expect(leases.locator(".countdown")).to_contain_text("min")
    member.members[0].kill()
    for name in ("Leader", "Voters up", "Alarms", "Backup"):
        expect(fact(page, name)).to_have_text("Unknown")
    expect(page.locator("tbody .badge")).to_have_text("Unknown")
    expect(page.locator(".badge.good")).to_have_count(0)
    expect(leases.locator(".countdown")).to_have_text("Unknown")


def test_the_header_claims_no_health_behind_the_sign_in_form(page, member):
    visit(page, member, "cluster/")
    expect(page.locator("#status .badge")).to_have_text(re.compile("Healthy|Warning"))
    enable_auth(member)
    expect(page.get_by_label("Password")).to_be_visible()
    expect(page.locator("#status")).to_have_text("Unknown")


def test_an_outage_is_over_when_the_member_has_restarted(page, member):
    enable_auth(member)
    visit(page, member, "new/app/k")
    sign_in(page, "ann", "pw")
    page.get_by_label("Value").fill("unsaved")
    expect(page.locator("#status .badge")).to_have_text(re.compile("Healthy|Warning"))
    member.members[0].kill()
    button(page, "Create").click()
    expect(page.get_by_role("alert")).to_contain_text("This member does not respond")
    expect(page.locator("#status")).to_have_text("Disconnected")

    # A token survives a restart if the member applies its log again.
    page.evaluate("sessionStorage.token = 'expired.1'")
    member.start(0)
    member.wait_ready(0)
    expect(page.get_by_label("Password")).to_be_visible()
    expect(page.locator("#status")).to_have_text("Unknown")
    sign_in(page, "ann", "pw")
    expect(page.get_by_role("alert")).to_contain_text("an outage, which has ended. This attempt changed nothing.")
    expect(page.get_by_label("Value")).to_have_value("unsaved")


def test_a_deleted_keyspace_is_not_up_to_date(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, f"--backup-url=file://{work}/b"])
    member.cli("keyspace", "create", "shop", "--quota", "100MiB")
    details = page.context.new_page()
    visit(details, member, "keyspace/shop")
    expect(fact(details, "Quota")).to_have_text("100 MiB")
    expect(fact(details, "Backup")).to_have_text("Up to date")
    visit(page, member, "backup/")
    select_keyspace(page, "shop")
    expect(fact(page, "State")).to_have_text("Up to date")
    call(member, "quorate/keyspace/delete", {"name": "shop"})
    for stale in (fact(page, "State"), fact(details, "State"), fact(details, "Backup")):
        expect(stale).to_have_text("Unknown")


@pytest.mark.slow
def test_the_restorable_end_stays_when_the_store_breaks(page, daemons, work):
    member = Cluster(daemons, work, size=1, flags=lambda _: [*FLAGS, f"--backup-url=file://{work}/store/b"])
    visit(page, member, "backup/")
    expect(fact(page, "Restorable")).to_contain_text(" to ")
    start = fact(page, "Restorable").inner_text()[:19]
    expect(fact(page, "Restorable")).not_to_contain_text(f"to {start}")
    (work / "store").rename(work / "moved")
    (work / "store").touch()
    put(member, "lost", "1")
    written = time.time()
    expect(fact(page, "State")).to_have_text("Failing")
    period = fact(page, "Restorable").inner_text()
    assert datetime.fromisoformat(re.search(r"to (.{19})", period)[1] + "+05:30").timestamp() <= written
    for _ in range(3):
        with page.expect_response("**/quorate/overview"):
            pass
    assert fact(page, "Restorable").inner_text() == period


def test_load_counts_ids_without_digits_under_their_prefix(page, member):
    visit(page, member, "keys/")
    link(page, "Load").click()
    first = page.locator("table:has(th:text-is('Prefix')) td").first

    def sessions_lead():
        for number in range(120):
            put(member, f"sessions/{''.join(chr(ord('a') + int(digit)) for digit in str(time.time_ns()))}/token", "")
            if number % 10 == 0:
                call(member, "kv/range", {"key": b64("config/app")})
        return first.count() == 1 and first.inner_text() == "sessions/"

    wait_for("sessions/ to lead", sessions_lead)
