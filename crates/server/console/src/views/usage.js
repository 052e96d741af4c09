// The prefixes of one level that hold the most keys and bytes. Results appear while the member is still counting.

import { isDenied, read } from "../api.js";
import { fromWire, preview } from "../bytes.js";
import { empty, facts, fill, h, heading, loading, patch, table } from "../dom.js";
import { count, size } from "../format.js";
import { breadcrumbs, jumpForm, link, permissions } from "../navigation.js";
import { formatSwitch } from "../value.js";

const ROWS_MAX = 50;

/** @typedef {{prefix: Bytes, keys: number, bytes: number}} Usage */

/** @type {(rows: Usage[], measure: "keys" | "bytes") => Usage[]} */
const largest = (rows, measure) => rows.toSorted((a, b) => b[measure] - a[measure]).slice(0, ROWS_MAX);

/** @type {View} */
export async function usageView(main, prefix, signal) {
  const content = h("div", { class: "page" }, loading());
  const total = { prefix, keys: 0, bytes: 0 };
  /** @type {Map<Bytes, Usage>} */
  let rows = new Map();
  /** @type {"keys" | "bytes"} */
  let measure = "bytes";
  /** @type {{start?: string, revision?: string} | null} */
  let next = {};

  const draw = () => {
    if (total.keys === 0) return next ? undefined : fill(content, empty("No keys", "There is nothing to count here."));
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
    patch(
      content,
      facts({
        Keys: count(total.keys),
        "Size of keys and values": size(total.bytes),
        Status: next ? "Counting…" : "Complete",
      }),
      list.element,
      rows.size >= ROWS_MAX && h("p", { class: "muted" }, `Showing the ${ROWS_MAX} largest prefixes.`),
    );
  };
  const order = formatSwitch({ "By size": true, "By keys": true }, "By size", (name) => {
    measure = name === "By keys" ? "keys" : "bytes";
    draw();
  });
  order.ariaLabel = "Order";
  fill(
    main,
    heading("Usage", order, link("keys", prefix, "Browse", "button")),
    h("div", { class: "bar" }, breadcrumbs("usage", prefix), jumpForm("usage", "Prefix", "Go", prefix)),
    content,
  );

  try {
    while (next) {
      /** @type {Responses["quorate/usage"]} */
      const page = await read("quorate/usage", { prefix: btoa(prefix), ...next }, signal);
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
      const open = all.filter((row) => row.prefix === prefix || row === touched.at(-1));
      rows = new Map([...largest(all, "keys"), ...largest(all, "bytes"), ...open].map((row) => [row.prefix, row]));
      next = page.next ? { start: page.next, revision: page.revision } : null;
      draw();
    }
  } catch (error) {
    if (!isDenied(error)) throw error;
    fill(content, await permissions("usage", signal));
  }
}
