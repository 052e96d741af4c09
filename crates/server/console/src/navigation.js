// Links between views. A view's address is `#/NAME/ARGUMENT`, where the argument is a key, a prefix or a lease.

import { call, effectiveUser } from "./api.js";
import { escape, fromWire, prefixRange, preview, toUrl, unescape } from "./bytes.js";
import { empty, fill, h, notice, table } from "./dom.js";
import { hexId } from "./format.js";
import { release } from "./leaving.js";

/** A key with more levels shows only the last ones. */
const BREADCRUMBS_MAX = 12;

/** @type {(view: string, argument: Bytes) => string} */
export const address = (view, argument) => `#/${view}/${toUrl(argument)}`;

/** @type {(view: string, argument: Bytes, label?: string, style?: string) => HTMLElement} */
export const link = (view, argument, label = preview(argument), style = "code") =>
  h("a", { href: address(view, argument), class: style }, label);

/** @type {(id: string) => HTMLElement} */
export const leaseLink = (id) => link("leases", hexId(id));

/** @type {{message: string, action?: HTMLElement}} The message that the next view starts with. */
export const flash = { message: "" };

/**
 * Opens a view, or reloads it if it is the current one.
 * @type {(view: string, argument: Bytes, message?: string, action?: HTMLElement) => void}
 */
export function go(view, argument, message = "", action) {
  Object.assign(flash, { message, action });
  if (location.hash === address(view, argument)) dispatchEvent(new Event("hashchange"));
  else location.hash = address(view, argument);
}

/**
 * Ends a successful action: as `go`, unless the user has left its view. The message then goes to its `problems`.
 * @type {(problems: Element, ...next: Parameters<typeof go>) => void}
 */
export function finish(problems, view, argument, message, action) {
  if (!problems.closest("main")) return fill(problems, notice("good", h("span", {}, message), action));
  release(problems);
  go(view, argument, message, action);
}

/**
 * The levels of `path`, each linked to `view` except the last.
 * @type {(view: string, path: Bytes) => HTMLElement}
 */
export function breadcrumbs(view, path) {
  const ends = Array.from(path.matchAll(/\/|[^/]$/g), (match) => match.index + 1);
  const levels = ends.map((end, index) => [ends[index - 1] ?? 0, end]).slice(-BREADCRUMBS_MAX);
  return h(
    "nav",
    { class: "breadcrumbs", "aria-label": "Location" },
    path ? link(view, "", "All keys", "root") : h("span", { class: "root" }, "All keys"),
    ends.length > levels.length && "…",
    ...levels.map(([start, end]) => {
      const label = preview(path.slice(start, end), 1000);
      return end < path.length ? link(view, path.slice(0, end), label) : h("span", { class: "code" }, label);
    }),
  );
}

/**
 * A form that opens `view` for the key or prefix that the user enters, or passes that to a function.
 * @type {(view: string | ((entered: Bytes) => void), label: string, verb: string, initial?: Bytes) => HTMLElement}
 */
export function jumpForm(view, label, verb, initial = "") {
  const input = h("input", { "aria-label": label, placeholder: label, class: "code", spellcheck: "false" });
  input.value = escape(initial);
  /** @type {(event: Event) => void} */
  const submit = (event) => {
    event.preventDefault();
    if (typeof view === "string") go(view, unescape(input.value));
    else view(unescape(input.value));
  };
  return h("form", { class: "jump", submit }, input, h("button", {}, verb));
}

/**
 * Takes the place of a prefix that the user may not read as a whole, and links to what they may read.
 * @type {(view: string, signal: AbortSignal) => Promise<HTMLElement>}
 */
export async function permissions(view, signal) {
  const name = effectiveUser();
  if (name === null) {
    return empty("No access", "Your certificate does not let you read all of this prefix. Enter a longer one.");
  }
  const { roles = [] } = await call("auth/user/get", { name }, { signal });
  const responses = await Promise.all(roles.map((role) => call("auth/role/get", { role }, { signal })));
  const readable = responses.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
  if (readable.length === 0) return empty("No access", "Your roles do not let you read any keys.");
  const list = table({ "Your roles give you access to": "wide", Access: "" });
  for (const { key, range_end, permType } of readable) {
    const start = fromWire(key);
    let target = h("span", { class: "code" }, `${preview(start)} up to ${preview(fromWire(range_end))}`);
    if (!range_end) target = link("key", start);
    else if (range_end === prefixRange(start).range_end) target = link(view, start);
    list.body.append(list.row(target, permType ? "Read and write" : "Read only"));
  }
  return h(
    "div",
    {},
    h("p", { class: "muted" }, "You do not have permission to read all of this prefix."),
    list.element,
  );
}
