// The prefixes of one level that hold the most keys and bytes. Results appear while the member is still counting.

import { isDenied, read } from "../api.js";
import { fromWire, prefixRange, preview } from "../bytes.js";
import { describe, empty, facts, fill, h, heading, loading, notice, patch, table } from "../dom.js";
import { count, size } from "../format.js";
import { breadcrumbs, jumpForm, link, permissions } from "../navigation.js";
import { formatSwitch } from "../value.js";

const ROWS_MAX = 50;
const SEPARATORS = ["/", ":", ".", "-", "_", "|"];

/** @typedef {{prefix: Bytes, keys: number, bytes: number}} Usage */
/** @typedef {{total: Usage, rows: Map<Bytes, Usage>, next: {start?: string, revision?: string} | null}} Tally */

/** @type {(rows: Usage[], measure: "keys" | "bytes") => Usage[]} */
const largest = (rows, measure) => rows.toSorted((a, b) => b[measure] - a[measure]).slice(0, ROWS_MAX);

/** @type {View} */
export async function usageView(main, prefix, signal) {
  const content = h("div", { class: "page" }, loading());
  const options = SEPARATORS.map((value) => h("option", { value }, `Split at ${value}`));
  const separator = h("select", { "aria-label": "Separator" }, ...options);
  /** @type {"keys" | "bytes"} */
  let measure = "bytes";
  /** @type {Tally} */
  let tally = newTally(prefix);
  const draw = () => patch(content, ...sections(tally, measure));
  const order = formatSwitch({ "By size": true, "By keys": true }, "By size", (name) => {
    measure = name === "By keys" ? "keys" : "bytes";
    draw();
  });
  order.ariaLabel = "Order";
  fill(
    main,
    heading("Usage", separator, order, link("keys", prefix, "Browse", "button")),
    h("div", { class: "bar" }, breadcrumbs("usage", prefix), jumpForm("usage", "Prefix", "Go", prefix)),
    content,
  );

  const recount = async () => {
    const own = (tally = newTally(prefix));
    const request = { prefix: btoa(prefix), separator: btoa(separator.value) };
    // Another separator starts a new tally, and so ends this one.
    while (own.next && own === tally) {
      add(own, await read("quorate/usage", { ...request, ...own.next }, signal));
      draw();
    }
  };
  separator.addEventListener("change", () => recount().catch((error) => fill(content, notice("bad", describe(error)))));
  try {
    separator.value = await guessSeparator(prefix, signal);
    await recount();
  } catch (error) {
    if (!isDenied(error)) throw error;
    fill(content, await permissions("usage", signal));
  }
}

/**
 * The separator that the prefix ends with, unless that is a slash. Otherwise a colon if most keys have only that.
 * @type {(prefix: Bytes, signal: AbortSignal) => Promise<string>}
 */
async function guessSeparator(prefix, signal) {
  const last = prefix.slice(-1);
  if (last !== "/" && SEPARATORS.includes(last)) return last;
  const { entries = [], next } = await read("quorate/list", { prefix: btoa(prefix) }, signal);
  const withColon = entries.filter(({ key, is_prefix }) => !is_prefix && fromWire(key).includes(":", prefix.length));
  if (withColon.length <= entries.length / 2) return "/";
  if (next) return ":";
  // One entry can stand for any number of keys.
  const all = await read("kv/range", { ...prefixRange(prefix), count_only: true }, signal);
  return withColon.length > Number(all.count) / 2 ? ":" : "/";
}

/** @type {(prefix: Bytes) => Tally} */
const newTally = (prefix) => ({ total: { prefix, keys: 0, bytes: 0 }, rows: new Map(), next: {} });

/** @type {(tally: Tally, page: Responses["quorate/usage"]) => void} */
function add(tally, page) {
  const { total, rows } = tally;
  const touched = (page.prefixes ?? []).map((part) => {
    const name = fromWire(part.prefix);
    const row = rows.get(name) ?? { prefix: name, keys: 0, bytes: 0 };
    for (const sum of [row, total]) {
      sum.keys += Number(part.keys);
      sum.bytes += Number(part.bytes);
    }
    rows.set(name, row);
    return row;
  });
  // Keep the rows that can be shown, and the two that a later page can add to.
  const all = Array.from(rows.values());
  const open = all.filter((row) => row.prefix === total.prefix || row === touched.at(-1));
  tally.rows = new Map([...largest(all, "keys"), ...largest(all, "bytes"), ...open].map((row) => [row.prefix, row]));
  tally.next = page.next ? { start: page.next, revision: page.revision } : null;
}

/** @type {(tally: Tally, measure: "keys" | "bytes") => import("../dom.js").Child[]} */
function sections({ total, rows, next }, measure) {
  if (total.keys === 0) return [next ? loading() : empty("No keys", "There is nothing to count here.")];
  const { prefix } = total;
  const list = table({ Prefix: "half", Keys: "number", Size: "number", [`Share of ${measure}`]: "half" });
  for (const row of largest(Array.from(rows.values()), measure)) {
    const name =
      row.prefix === prefix
        ? link("keys", prefix, "Keys on this level", "")
        : link("usage", row.prefix, preview(row.prefix.slice(prefix.lastIndexOf("/") + 1)), "code folder");
    const bar = h("progress", { max: String(total[measure]), value: String(row[measure]), "aria-hidden": "true" });
    const share = h(
      "span",
      { class: "share" },
      bar,
      h("span", {}, `${((row[measure] / total[measure]) * 100).toFixed(1)}%`),
    );
    list.body.append(list.row(name, count(row.keys), size(row.bytes), share));
  }
  return [
    facts({
      Keys: count(total.keys),
      "Size of keys and values": size(total.bytes),
      Status: next ? "Counting…" : "Complete",
    }),
    list.element,
    rows.size >= ROWS_MAX && h("p", { class: "muted" }, `Showing the ${ROWS_MAX} largest prefixes.`),
  ];
}
