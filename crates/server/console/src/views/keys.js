// One level of the key hierarchy, a page at a time.

import { call, isDenied, read } from "../api.js";
import { fromWire, parentOf, prefixRange, preview } from "../bytes.js";
import { action, confirm, empty, fill, h, heading, loading, table } from "../dom.js";
import { count, plural } from "../format.js";
import { breadcrumbs, finish, jumpForm, leaseLink, link, permissions } from "../navigation.js";
import { commit, notAttempted } from "../write.js";
import { revertLink, undoLink } from "./revert.js";
import { searchForm } from "./search.js";

const PAGE = 100;

/** @type {View} */
export async function keysView(main, prefix, signal) {
  const [problems, content] = [h("div"), h("div", { class: "page" }, loading())];
  const remove = action(problems, () => deletePrefix(prefix, problems, showFirstPage));
  fill(
    main,
    heading(
      "Keys",
      link("changes", prefix, "Watch", "button"),
      link("usage", prefix, "Usage", "button"),
      revertLink({ path: prefix, isPrefix: true }, "", "Revert"),
      prefix !== "" && h("button", { class: "danger", click: remove }, "Delete prefix"),
      link("new", prefix, "New key", "button solid"),
    ),
    h(
      "div",
      { class: "bar" },
      breadcrumbs("keys", prefix),
      jumpForm("keys", "Prefix", "Go", prefix),
      searchForm(prefix),
    ),
    problems,
    content,
  );

  const list = table({ Name: "wide", Version: "number", "Modified at revision": "number optional", Lease: "optional" });
  const more = h("button", { class: "more" }, "Show more");
  const level = prefix.lastIndexOf("/") + 1;
  let nextStart = "";
  const load = async (/** @type {string} */ start) => {
    const { entries = [], next } = await read("quorate/list", { prefix: btoa(prefix), start, limit: PAGE }, signal);
    const rows = entries.map(({ key: encoded, is_prefix, version, mod_revision, lease }) => {
      const key = fromWire(encoded);
      const name = preview(key.slice(level) || key);
      if (is_prefix) return list.row(link("keys", key, name, "code folder"), "", "", "");
      return list.row(
        link("key", key, name, "code file"),
        count(version),
        count(mod_revision),
        lease && leaseLink(lease),
      );
    });
    if (!start) fill(list.body);
    list.body.append(...rows);
    if (start) rows[0]?.querySelector("a")?.focus();
    nextStart = next ?? "";
    more.hidden = !next;
  };
  more.addEventListener(
    "click",
    action(problems, () => load(nextStart)),
  );
  async function showFirstPage() {
    try {
      await load("");
    } catch (error) {
      if (!isDenied(error)) throw error;
      return fill(content, await permissions("keys", signal));
    }
    if (list.body.hasChildNodes()) fill(content, list.element, more);
    else
      fill(content, empty(prefix ? "No keys with this prefix" : "No keys yet", link("new", prefix, "Create one", "")));
  }
  await showFirstPage();
}

/** @type {(prefix: Bytes, problems: Element, refresh: () => Promise<void>) => Promise<void>} */
async function deletePrefix(prefix, problems, refresh) {
  // A refusal shows that the list is out of date. It matters more than a failure to refresh that.
  const refuse = async (/** @type {string} */ reason) => {
    await refresh().catch(() => {});
    throw new Error(reason);
  };
  const range = prefixRange(prefix);
  const counted = await call("kv/range", { ...range, count_only: true }).catch(notAttempted);
  if (!counted.count) return refuse("There are no keys with this prefix.");
  const keys = plural(counted.count, "key");
  const details = h("span", {}, "This deletes every key that begins with ", h("code", {}, preview(prefix)), ".");
  if (!(await confirm(`Delete ${keys}?`, `Delete ${keys}`, details))) return;
  // The user has agreed only to the keys that were counted.
  const create_revision = String(BigInt(counted.header.revision) + 1n);
  const { header, succeeded, responses } = await commit({
    compare: [{ ...range, target: "CREATE", result: "LESS", create_revision }],
    success: [{ request_delete_range: range }],
  });
  if (!succeeded) return refuse("Keys were added after the count, so nothing was deleted. Try again.");
  const deleted = responses?.[0].response_delete_range?.deleted;
  const undo = undoLink(header.revision, prefix, "Undo");
  finish(problems, "keys", parentOf(prefix), `Deleted ${plural(deleted, "key")}.`, deleted ? undo : undefined);
}
