"""Signing out of the console ends the session: in every tab, on the members, and in `quorate ui`."""

import pytest
from playwright.sync_api import expect

from harness import QUORATE
from harness.cluster import Cluster
from harness.console import CHROMIUM, FLAGS, b64, button, enable_auth, link, sign_in, start_ui, visit
from harness.process import run, wait_for

pytestmark = CHROMIUM


def sign_in_form(page):
    return page.get_by_role("heading", name="Sign in")


def read_status(page, origin, headers):
    return page.request.post(f"{origin}/v3/kv/range", headers=headers, data={"key": b64("app/k")}).status


def token_of(page):
    return {"authorization": page.evaluate("sessionStorage.token")}


def copy_of(page):
    """A tab that inherits the session storage, as a duplicated one does."""
    with page.context.expect_page() as opened:
        page.evaluate("open(location.href)")
    return opened.value


def certificates(work):
    """The flags of a member with TLS, and those of a client with root's certificate."""
    certs = work / "certs"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts=127.0.0.11")
    flags = [f"--cert-file={certs}/member.crt", f"--key-file={certs}/member.key"]
    return flags, [f"--cacert={certs}/ca.crt", f"--cert={certs}/client.crt", f"--key={certs}/client.key"]


def test_signing_out_revokes_the_tokens_of_every_tab(page, member):
    enable_auth(member)
    visit(page, member, "keys/")
    sign_in(page, "root", "pw")
    expect(button(page, "Sign out")).to_be_visible()
    copy = copy_of(page)
    expect(copy.get_by_text("No keys yet")).to_be_visible()
    editor = page.context.new_page()
    visit(editor, member, "new/app/k")
    sign_in(editor, "ann", "pw")
    editor.get_by_label("Value").fill("unsaved")
    expect(button(editor, "Sign out")).to_be_visible()
    tokens = [token_of(page), token_of(editor)]
    assert [read_status(page, member.endpoints[0], token) for token in tokens] == [200, 200]

    button(page, "Sign out").click()
    for tab in (page, copy, editor):
        expect(sign_in_form(tab)).to_be_visible()
    expect(copy.get_by_text("No keys yet")).to_have_count(0)
    expect(page.get_by_text("may work until it expires")).to_have_count(0)
    wait_for("revocations", lambda: {read_status(page, member.endpoints[0], token) for token in tokens} == {401})

    # Unsaved text waits for its author.
    sign_in(editor, "ann", "pw")
    button(editor, "Create").click()
    expect(editor.locator("pre")).to_have_text("unsaved")


def test_a_jwt_over_tls_is_dropped_by_every_tab_but_lasts_until_it_expires(page, daemons, work):
    (work / "secret").write_text("a test-only signing secret that is at least 64 bytes long, for HS256")
    flags, tls = certificates(work)
    flags += [*FLAGS, f"--auth-token=jwt,priv-key={work}/secret,sign-method=HS256,ttl=1h"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags, client_tls=tls[:1])
    enable_auth(member)
    visit(page, member, "new/app/k")
    sign_in(page, "ann", "pw")
    page.get_by_label("Value").fill("v")
    # A change of roles outdates a JWT, and the save continues after a new sign-in.
    expect(button(page, "Sign out")).to_be_visible()
    member.cli("--user=root:pw", "role", "add", "other")
    button(page, "Create").click()
    sign_in(page, "ann", "pw")
    expect(page.locator("pre")).to_have_text("v")

    token, away = token_of(page), copy_of(page)
    expect(away.locator("pre")).to_have_text("v")
    away.goto(f"{member.endpoints[0]}/version")
    button(page, "Sign out").click()
    expect(page.get_by_text("a copy of it may work until it expires")).to_be_visible()
    assert read_status(page, member.endpoints[0], token) == 200
    # This tab was elsewhere during the sign-out.
    away.go_back()
    expect(away.get_by_text("This cluster requires authentication")).to_be_visible()
    expect(away.locator("pre")).to_have_count(0)


def test_a_page_behind_the_sign_in_form_has_no_watch(page, member):
    enable_auth(member)
    visit(page, member, "changes/app/")
    sign_in(page, "ann", "pw")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/watch")):
        page.evaluate("sessionStorage.token = 'expired.1'")
    expect(sign_in_form(page)).to_be_visible()
    member.cli("--user=root:pw", "put", "app/meanwhile", "v")
    expect(page.get_by_text("app/meanwhile")).to_have_count(0)
    sign_in(page, "ann", "pw")
    expect(page.get_by_text("app/meanwhile").first).to_be_visible()


@pytest.mark.parametrize("credential", ["password", pytest.param("certificate", marks=pytest.mark.slow)])
def test_signing_out_of_ui_does_not_bring_back_its_user(page, daemons, work, credential):
    flags = []
    tls = []
    if credential == "certificate":
        flags, tls = certificates(work)
        flags += ["--client-cert-auth", f"--trusted-ca-file={work}/certs/ca.crt"]
    member = Cluster(daemons, work, size=1, flags=lambda _: flags, client_tls=tls)
    enable_auth(member)
    _, links = start_ui(daemons, "--endpoints", member.endpoints[0], *(tls or ["--user=root:pw"]))
    page.goto(links(0))
    account, origin = page.locator("#account bdi"), links(0).split("/ui/")[0]
    button(page, "Switch user").click()
    button(page, "Cancel").click()
    link(page, "Keys").click()
    expect(page.get_by_text("No keys yet")).to_be_visible()
    expect(account).to_have_text("root")
    button(page, "Switch user").click()
    sign_in(page, "ann", "pw")
    expect(account).to_have_text("ann")

    button(page, "Sign out").click()
    expect(sign_in_form(page)).to_be_visible()
    session = {"quorate-ui-token": page.evaluate("JSON.parse(localStorage['quorate-ui']).token")}
    assert read_status(page, origin, session) == 401
    sign_in(page, "ann", "pw")
    expect(account).to_have_text("ann")

    # A new link carries the command's credentials again.
    button(page, "Sign out").click()
    expect(sign_in_form(page)).to_be_visible()
    page.goto(links(1))
    expect(account).to_have_text("root")
