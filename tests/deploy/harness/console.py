"""Drives the web console in Chromium, and reads and writes behind its back."""

import base64
import json
import re
import shutil
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest
from playwright.sync_api import Browser, Dialog, Locator, Page, expect, sync_playwright

from harness import QUORATE, ROOT
from harness.cluster import Cluster
from harness.process import Arg, Daemon, Daemons, wait_for

CHROMIUM = pytest.mark.tools(apt=["chromium", "fonts-dejavu-core"])
TIMEOUT_MS = 60_000
MARKUP = "<img src=x onerror=alert(1)>"
FLAGS = ["--enable-ui", "--cors=self", "--host-whitelist=self"]
QUIET = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"]
KUBERNETES = ROOT / "crates/quorate/tests/it/kubernetes"
expect.set_options(timeout=TIMEOUT_MS)


@contextmanager
def chromium() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=QUIET)


@contextmanager
def checked_page(browser: Browser) -> Iterator[Page]:
    """Fails after a script error, a dialog, a policy violation or a request to another host."""
    problems: list[str | None] = []

    def dismiss(dialog: Dialog) -> None:
        problems.append(dialog.message)
        dialog.dismiss()

    # Each test has a certificate authority of its own.
    context = browser.new_context(
        viewport={"width": 1280, "height": 800}, timezone_id="Asia/Kolkata", ignore_https_errors=True
    )
    context.set_default_timeout(TIMEOUT_MS)
    page = context.new_page()
    page.on("pageerror", lambda error: problems.append(error.stack))
    page.on("dialog", dismiss)
    page.on("console", lambda it: problems.append(it.text) if re.search("Content.Security|Trusted", it.text) else None)
    page.on("request", lambda it: None if re.match(r"https?://127\.0\.0\.", it.url) else problems.append(it.url))
    yield page
    context.close()
    assert problems == []


def start_ui(daemons: Daemons, *options: Arg) -> tuple[Daemon, Callable[[int], str]]:
    """Returns the process, and a function that waits for the link with the given index."""
    ui = daemons.start("ui", QUORATE, "ui", "--command-timeout=60s", *options)
    return ui, lambda index: wait_for("a link", lambda: re.findall(r"http://\S+#code=\w+", ui.output())[index:])[0]


def call(cluster: Cluster, path: str, request: object, index: int = 0) -> Any:
    with urllib.request.urlopen(f"{cluster.endpoints[index]}/v3/{path}", json.dumps(request).encode()) as response:
        return json.load(response)


def b64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def put(cluster: Cluster, key: str | bytes, value: str | bytes) -> int:
    """Returns the revision."""
    return int(call(cluster, "kv/put", {"key": b64(key), "value": b64(value)})["header"]["revision"])


def put_many(cluster: Cluster, keys: Sequence[str]) -> int:
    """Returns the last revision."""
    for start in range(0, len(keys), 128):
        puts = [{"request_put": {"key": b64(key), "value": b64("v")}} for key in keys[start : start + 128]]
        response = call(cluster, "kv/txn", {"success": puts})
    return int(response["header"]["revision"])


def try_put(cluster: Cluster, key: str) -> bool:
    """Fails during an election."""
    return cluster.cli("put", key, "1", check=False).returncode == 0


def get(cluster: Cluster, key: str | bytes) -> bytes | None:
    kvs = call(cluster, "kv/range", {"key": b64(key)}).get("kvs")
    return base64.b64decode(kvs[0].get("value", "")) if kvs else None


def contents(cluster: Cluster) -> dict[bytes, tuple[str | None, str | None]]:
    """Each key's value in base64, and its lease."""
    kvs = call(cluster, "kv/range", {"key": b64("\0"), "range_end": b64("\0")}).get("kvs", [])
    return {base64.b64decode(kv["key"]): (kv.get("value"), kv.get("lease")) for kv in kvs}


def keyspaces(cluster: Cluster) -> dict[str, Any]:
    return {keyspace["name"]: keyspace for keyspace in call(cluster, "quorate/keyspace/list", {})["keyspaces"]}


def enable_auth(cluster: Cluster) -> None:
    """Adds `root`, and `ann` who may read and write `app/`. Both have the password `pw`."""
    for line in [
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user add ann:pw",
        "user grant-role ann app",
        "user add root:pw",
        "user grant-role root root",
        "auth enable",
    ]:
        cluster.cli(*line.split())


def visit(page: Page, cluster: Cluster, view: str, index: int = 0) -> None:
    page.goto(f"{cluster.endpoints[index]}/ui/#/{view}")


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def link(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("link", name=name, exact=True)


def fact(page: Page, name: str) -> Locator:
    return page.locator(f".facts div:has(dt:text-is('{name}')) dd")


def selector(page: Page) -> Locator:
    return page.get_by_label("Selected keyspace")


def select_keyspace(page: Page, name: str) -> None:
    with page.expect_event("load"):
        selector(page).fill(name)
        page.keyboard.press("Enter")


def sign_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password", exact=True).fill(password)
    page.keyboard.press("Enter")


def confirm_revert(page: Page, keys: str) -> None:
    button(page, f"Revert {keys}").click()
    page.get_by_role("dialog").get_by_role("button", name="Revert").click()


def revert(page: Page, keys: str) -> None:
    confirm_revert(page, keys)
    expect(page.get_by_text(f"Reverted {keys}.")).to_be_visible()
