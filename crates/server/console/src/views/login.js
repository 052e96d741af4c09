// The sign-in form. It hides the current view instead of replacing it.

import { currentUser, keyspace, signIn } from "../api.js";
import { action, field, h } from "../dom.js";

/** @type {Promise<void> | null} Shared by all the requests that wait for a token. */
let pending = null;

/** @type {(main: HTMLElement) => Promise<void>} */
export function login(main) {
  pending ??= new Promise((resolve) => {
    const previous = currentUser();
    const name = h("input", { required: true, autocomplete: "username", autocapitalize: "off", value: previous ?? "" });
    const password = h("input", { type: "password", autocomplete: "current-password" });
    const problems = h("div");
    const submit = action(problems, async () => {
      await signIn(name.value, password.value).catch((error) => {
        if (error.message === "no leader") throw new Error("The cluster has no leader, and signing in needs one.");
        throw error;
      });
      // Another user must not see what the previous one had loaded.
      if (previous !== null && previous !== name.value) return location.reload();
      page.remove();
      main.hidden = false;
      main.focus();
      pending = null;
      resolve();
    });
    const subject = keyspace ? `Keyspace ${keyspace}` : "This cluster";
    const form = h(
      "form",
      { class: "card login", submit },
      h("h1", {}, "Sign in"),
      h(
        "p",
        { class: "muted" },
        previous === null ? `${subject} requires authentication.` : "Your session has expired.",
      ),
      field("User", name),
      field("Password", password),
      problems,
      h("button", { class: "solid" }, "Sign in"),
    );
    const page = h("main", {}, form);
    document.querySelector("dialog")?.close();
    main.hidden = true;
    main.after(page);
    (previous === null ? name : password).focus();
  });
  return pending;
}
