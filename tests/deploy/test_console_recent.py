"""The console opens with what happened before, and its graphs show an outage."""

import re

from playwright.sync_api import Locator, Page, expect

from harness.cluster import Cluster
from harness.console import CHROMIUM, FLAGS, call, try_put, visit
from harness.process import wait_for

pytestmark = CHROMIUM


def card(page: Page, title: str) -> Locator:
    return page.locator(".card", has=page.get_by_role("heading", name=title))


def has_counted(cluster: Cluster, calls: str) -> bool:
    return any(calls in interval for interval in call(cluster, "quorate/traffic", {}).get("intervals", []))


def test_a_page_that_opens_after_an_outage_began_shows_its_events_and_errors(page, daemons, work):
    cluster = Cluster(daemons, work, flags=lambda _: FLAGS)
    wait_for("a write", lambda: try_put(cluster, "key"))
    wait_for("a counted write", lambda: call(cluster, "kv/put", {"key": "aw=="}) and has_counted(cluster, "writes"))
    for index in (1, 2):
        cluster.members[index].kill()
    assert cluster.cli("put", "key", "2", "--command-timeout=2s", check=False).returncode != 0
    wait_for("a counted failure", lambda: has_counted(cluster, "failed"))

    visit(page, cluster, "cluster/")
    events = card(page, "Recent events")
    expect(events.locator("li", has_text="n2 does not respond").first).to_contain_text("Ongoing")
    expect(events.locator("li", has_text="no leader with a quorum").first).to_contain_text("seen by n1")
    # A line has a point above the axis, whose height is 100.
    for title, line in [("Requests per second", "writes"), ("Errors per second", "failed")]:
        path = card(page, title).locator(f"path.{line}")
        expect(path).to_have_attribute("d", re.compile(r" \d{1,2}(\.\d+)?(h|L|$)"))
