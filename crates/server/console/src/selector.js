// The keyspace selector in the header. A change loads the page again, so no data of the previous keyspace remains.

import { keyspace, keyspaceNames } from "./api.js";
import { fill, h } from "./dom.js";

/** Matches a valid keyspace name. */
export const NAME_PATTERN = "[a-z0-9]([a-z0-9\\-]{0,61}[a-z0-9])?";

/** @type {(name: string, hash: string) => string} */
export const keyspaceAddress = (name, hash) =>
  `${location.pathname}${name === "" || name === "default" ? "" : `?keyspace=${encodeURIComponent(name)}`}${hash}`;

/**
 * Only the default keyspace's root may list keyspaces, so the selector is a text field with suggestions.
 * @type {(hash: () => string) => HTMLElement} `hash` returns the view to open.
 */
export function keyspaceSelector(hash) {
  const suggestions = h("datalist", { id: "keyspaces" });
  const focus = async () => {
    input.select();
    fill(suggestions, ...(await keyspaceNames()).map((value) => h("option", { value })));
  };
  /** @type {(event: Event) => void} */
  const select = (event) => {
    event.preventDefault();
    if ((input.value === "default" ? "" : input.value) !== keyspace && input.reportValidity()) {
      location.assign(keyspaceAddress(input.value, hash()));
      // The user may choose to stay, or come back with the Back button.
      input.value = keyspace;
    }
  };
  /** @type {HTMLInputElement} */
  const input = h("input", {
    "aria-label": "Selected keyspace",
    title: "Keyspace: lowercase letters, digits and inner hyphens",
    placeholder: "Default keyspace",
    value: keyspace,
    list: "keyspaces",
    pattern: NAME_PATTERN,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    focus,
    change: select,
  });
  return h("form", { class: "selector", submit: select }, input, suggestions);
}
