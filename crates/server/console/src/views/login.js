// Signs in and out. The sign-in form hides the current view instead of replacing it.

import { currentUser, keyspace, revokeToken, signIn } from "../api.js";
import { action, field, h, notice } from "../dom.js";
import { hasUnsaved, mayLeave, restart } from "../leaving.js";
import { cluster } from "../monitor.js";
import { announceSignOut, dropLogins, dropProxyCredentials, hasMissedSignOut } from "../session.js";

/** Set in the session storage if a token has survived the latest sign-out. */
const NOT_REVOKED = "not-revoked";

/** The last user of this page. Another one must not see what it has loaded. */
let owner = currentUser();

/**
 * Resolves when the view is back.
 * @type {(main: HTMLElement, isOptional: boolean) => Promise<void>} `isOptional` is for a user who may already work.
 */
export function showLogin(main, isOptional) {
  return new Promise((resolve) => {
    const name = h("input", { required: true, autocomplete: "username", autocapitalize: "off", value: owner ?? "" });
    const password = h("input", { type: "password", autocomplete: "current-password" });
    const problems = h("div");
    const close = () => {
      page.remove();
      main.hidden = false;
      main.focus();
      resolve();
    };
    const submit = action(problems, async () => {
      const isOtherUser = isOptional || (owner !== null && owner !== name.value);
      if (isOtherUser && !(await mayLeave())) return;
      await signIn(name.value, password.value).catch((error) => {
        if (error.message === "no leader") throw new Error("The cluster has no leader, and signing in needs one.");
        throw error;
      });
      sessionStorage.removeItem(NOT_REVOKED);
      owner = name.value;
      if (isOtherUser) restart();
      else close();
    });
    const subject = keyspace ? `Keyspace ${keyspace}` : "This cluster";
    let reason = owner === null ? `${subject} requires authentication.` : "Your session has expired.";
    if (isOptional) reason = "Signing out afterwards does not bring back the current user.";
    const form = h(
      "form",
      { class: "card login", submit },
      h("h1", {}, "Sign in"),
      h("p", { class: "muted" }, reason),
      sessionStorage.getItem(NOT_REVOKED) !== null &&
        notice("info", "This browser has dropped your token, but a copy of it may work until it expires."),
      field("User", name),
      field("Password", password),
      problems,
      h("button", { class: "solid" }, "Sign in"),
      isOptional && h("button", { type: "button", click: close }, "Cancel"),
    );
    const page = h("main", {}, form);
    document.querySelector("dialog")?.close();
    main.hidden = true;
    main.after(page);
    (owner === null ? name : password).focus();
  });
}

/** Hides what the page has loaded, until the tokens are revoked and it restarts. */
const clearPage = () => document.body.classList.add("signing-out");

/** Signs out of every keyspace, in every tab. */
export async function signOut() {
  if (!(await mayLeave())) return;
  clearPage();
  // This comes first, because a call without a token would otherwise have the credentials of `quorate ui`.
  await dropProxyCredentials();
  announceSignOut();
  await revokeTokens();
  restart();
}

/** Ends this tab's part of the session if any tab has signed out. Unsaved text waits behind the sign-in form. */
export async function followSignOut() {
  if (!hasMissedSignOut()) return;
  if (hasUnsaved()) {
    owner ??= cluster.overview?.user ?? null;
    return revokeTokens();
  }
  clearPage();
  await revokeTokens();
  restart();
}

async function revokeTokens() {
  const revoked = await Promise.all(dropLogins().map(({ keyspace, token }) => revokeToken(keyspace, token)));
  if (revoked.includes(false)) sessionStorage.setItem(NOT_REVOKED, "");
}
