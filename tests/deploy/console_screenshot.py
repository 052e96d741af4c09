"""Retakes `docs/guides/console.png`: two minutes of traffic, with the leader killed near the end.

Not part of a suite.
"""

import shutil
import time
from contextlib import suppress
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from harness.cluster import Cluster
from harness.console import CHROMIUM, FLAGS, QUIET, b64, call, fact, visit

pytestmark = CHROMIUM

IMAGE = Path(__file__).parents[2] / "docs/guides/console.png"


def send_traffic(cluster, index, seconds):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for path in ("kv/put", "kv/range", "kv/range", "kv/range"):
            # Calls fail during the election.
            with suppress(OSError):
                call(cluster, path, {"key": b64("app/counter")}, index)
            time.sleep(0.02)


def test_take_the_screenshot(daemons, work):
    flags = [*FLAGS, f"--backup-url=file://{work}/backup"]
    cluster = Cluster(daemons, work, flags=lambda index: [*flags, f"--zone=eu-west-1{'abc'[index]}"])
    leader = cluster.leader()
    own = (leader + 1) % 3
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=QUIET)
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        visit(page, cluster, "cluster/", own)
        send_traffic(cluster, own, 100)
        cluster.members[leader].kill()
        send_traffic(cluster, own, 20)
        expect(fact(page, "Voters up")).to_have_text("2 of 3")
        page.screenshot(path=IMAGE, full_page=True)
