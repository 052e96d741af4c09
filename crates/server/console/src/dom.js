// Builds DOM nodes. A string is always a text node or an attribute value, never markup.

import { dateTime, timeZone } from "./format.js";

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | boolean | undefined | ((event: Event) => unknown)>} Attributes */

/** @type {(children: Child[]) => (Node | string)[]} */
const present = (children) => children.filter((child) => typeof child === "string" || child instanceof Node);

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes A function is the listener for the event of that name.
 * @param {Child[]} children
 * @returns {E}
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...present(children));
  return element;
}

/** @type {<K extends keyof HTMLElementTagNameMap>(tag: K, attributes?: Attributes, ...children: Child[]) => HTMLElementTagNameMap[K]} */
export const h = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes: Attributes, ...children: Child[]) => Element} */
export const svg = (tag, attributes, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @type {(parent: Element, ...children: Child[]) => void} */
export const fill = (parent, ...children) => parent.replaceChildren(...present(children));

/**
 * Like `fill`, but keeps the nodes that have not changed, so that a refresh does not move the focus or the selection.
 * @param {Node} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  const old = Array.from(parent.childNodes);
  const fresh = present(children).map((child) => (typeof child === "string" ? new Text(child) : child));
  fresh.forEach((node, index) => {
    if (index >= old.length) parent.appendChild(node);
    else if (old[index].cloneNode().isEqualNode(node.cloneNode())) patch(old[index], ...node.childNodes);
    else old[index].replaceWith(node);
  });
  old.slice(fresh.length).forEach((node) => node.remove());
}

/** @typedef {"good" | "warning" | "bad" | "info" | "plain"} Tone */

/** @type {(tone: Tone, text: string) => HTMLElement} */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/** @type {(event: KeyEvent) => HTMLElement} */
export function changeBadge({ type, kv }) {
  if (type) return badge("bad", "Deleted");
  return kv.version === "1" ? badge("good", "Created") : badge("info", "Updated");
}

/** @type {(ms: number) => HTMLElement | null} Nothing for 0, which stands for an unknown time. */
export const timestamp = (ms) =>
  ms > 0 ? h("time", { datetime: new Date(ms).toISOString(), title: timeZone() }, dateTime(ms)) : null;

/** @type {(tone: Tone, ...children: Child[]) => HTMLElement} */
export const notice = (tone, ...children) =>
  h("div", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : undefined }, ...children);

/** @type {(title: string, ...children: Child[]) => HTMLElement} */
export const empty = (title, ...children) =>
  h("div", { class: "empty" }, h("strong", {}, title), h("p", {}, ...children));

/** @type {() => HTMLElement} */
export const loading = () => h("p", { class: "loading", role: "status" }, "Loading…");

/** @type {(title: Child, ...actions: Child[]) => HTMLElement} */
export const heading = (title, ...actions) =>
  h("div", { class: "heading" }, h("h1", {}, title), h("div", { class: "actions" }, ...actions));

/** @type {(title: string, ...children: Child[]) => HTMLElement} */
export const card = (title, ...children) => h("section", { class: "card" }, h("h2", {}, title), ...children);

/** @type {(label: string, control: HTMLElement, hint?: string) => HTMLElement} */
export const field = (label, control, hint) =>
  h("div", { class: "field" }, h("label", {}, h("span", {}, label), control), hint && h("small", {}, hint));

/** @type {(label: string, box: HTMLInputElement) => HTMLElement} */
export const checkboxField = (label, box) => h("label", { class: "check" }, box, label);

/** @type {(facts: Record<string, Child>) => HTMLElement} */
export const facts = (facts) =>
  h(
    "dl",
    { class: "facts" },
    ...Object.entries(facts).map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

/**
 * @typedef {object} Table
 * @property {HTMLElement} element
 * @property {HTMLElement} body
 * @property {(...cells: Child[]) => HTMLElement} row
 */

/**
 * @param {Record<string, string>} columns Maps each title to the classes of its cells.
 * @returns {Table}
 */
export function table(columns) {
  const classes = Object.values(columns);
  const titles = Object.keys(columns).map((title, index) => h("th", { scope: "col", class: classes[index] }, title));
  const body = h("tbody");
  // A style can limit the width of an element in a cell, but not that of the cell.
  const boxed = (/** @type {Child} */ cell) => (cell && typeof cell === "string" ? h("span", {}, cell) : cell);
  return {
    element: h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, ...titles)), body)),
    body,
    row: (...cells) => h("tr", {}, ...cells.map((cell, index) => h("td", { class: classes[index] }, boxed(cell)))),
  };
}

/** @type {(error: unknown) => string} */
export function describe(error) {
  const message = error instanceof Error ? error.message : String(error);
  // Only a word gets a capital, unlike an address or a key.
  const text = message.replace(/^[a-z](?=[a-z]*([ ,]|: |\.?$))/, (letter) => letter.toUpperCase());
  return text + (message.endsWith(".") ? "" : ".");
}

/** The first sentence of an error that is true only while an outage lasts. */
const OUTAGE = /^(No leader|[^.]* does not respond|Cannot reach the member at .*?)\.(?= |$)/s;

/** @type {(error: unknown, ...actions: Child[]) => HTMLElement} The error of one attempt, which no poll refreshes. */
export const failure = (error, ...actions) =>
  notice("bad", h("span", { class: "failure" }, describe(error)), ...actions);

/** Rewords the failures that an outage has caused. They stay, because the user may have to repeat the attempt. */
export function markOutageEnded() {
  for (const text of document.querySelectorAll(".failure")) {
    patch(text, text.textContent.replace(OUTAGE, "The last attempt met an outage, which has ended."));
  }
}

/** @type {Set<unknown>} */
export const runningActions = new Set();

/**
 * Returns a listener that runs `work`, ignores repeats while it runs, and shows its error in `problems`. If the user
 * has left the view by then, whatever is in `problems` is shown above the next one.
 * @param {Element} problems
 * @param {() => Promise<unknown>} work
 * @returns {(event: Event) => Promise<void>}
 */
export function action(problems, work) {
  return async (event) => {
    event.preventDefault();
    if (runningActions.has(work)) return;
    const target = /** @type {Element} */ (event.currentTarget);
    const source = target.closest("form") ?? target;
    const view = source.closest("main > *, #outcomes > *");
    runningActions.add(work);
    source.ariaBusy = "true";
    fill(problems);
    await work().catch((error) => {
      // Leaving a view aborts its reads.
      if (error?.name === "AbortError") return;
      fill(problems, failure(error));
      // The success of an earlier action would read as the outcome of this one.
      if (problems.closest("main")) document.querySelector("#notices .good")?.remove();
    });
    source.ariaBusy = null;
    runningActions.delete(work);
    if (view && !view.isConnected && problems.hasChildNodes()) showOutcome(view, problems);
  };
}

/** @type {(view: Element, outcome: Element) => void} Shows the outcome of a view that is gone, until it is dismissed. */
function showOutcome(view, outcome) {
  const title = h("h2", {}, view.querySelector("h1, h2")?.textContent);
  const dismiss = h("button", { click: () => section.remove() }, "Dismiss");
  const bar = h("div", { class: "bar" }, title, view.querySelector(".breadcrumbs"), dismiss);
  /** @type {HTMLElement} */
  const section = h("section", { class: "card" }, bar, outcome);
  document.querySelector("#outcomes")?.append(section);
}

/**
 * Asks before a destructive action. Cancel has the focus.
 * @param {string} title
 * @param {string} verb
 * @param {Child[]} paragraphs
 * @returns {Promise<boolean>}
 */
export function confirm(title, verb, ...paragraphs) {
  return new Promise((resolve) => {
    const close = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
    /** @type {HTMLDialogElement} */
    const dialog = h(
      "dialog",
      { "aria-label": title, close },
      h("h2", {}, title),
      ...present(paragraphs).map((paragraph) => h("p", {}, paragraph)),
      h(
        "div",
        { class: "actions" },
        h("button", { autofocus: true, click: () => dialog.close() }, "Cancel"),
        h("button", { class: "danger solid", click: () => dialog.close("yes") }, verb),
      ),
    );
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** @type {(ms: number) => Promise<void>} */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
