// The keyspaces, users, clients and key prefixes that cause the load, as `quorate top` shows them.

import { call, isDenied } from "../api.js";
import { fromWire, preview } from "../bytes.js";
import { describe, empty, fill, h, heading, loading, notice, patch, sleep, table } from "../dom.js";
import { rounded, size } from "../format.js";

const ROWS = 10;
const REFRESH_MS = 2000;

/** @typedef {"millirequests_per_second" | "bytes_per_second" | "micros_per_second"} Rate */

/** @type {View} */
export async function loadView(main, _argument, signal) {
  const content = h("div", { class: "page" }, loading());
  const order = h(
    "select",
    { "aria-label": "Order" },
    h("option", { value: "millirequests_per_second" }, "By requests"),
    h("option", { value: "bytes_per_second" }, "By bytes"),
    h("option", { value: "micros_per_second" }, "By time"),
  );
  const explanation =
    "What all members served in the last 5 to 10 seconds. Time is the total latency of the calls. " +
    "The list of users leaves out calls without one, such as logins and health checks.";
  fill(main, heading("Load", order), h("p", { class: "muted" }, explanation), content);

  const refresh = async () => {
    try {
      const top = await call("quorate/top", {}, { signal, needsLeader: false });
      patch(content, ...sections(top, /** @type {Rate} */ (order.value)));
    } catch (error) {
      fill(content, isDenied(error) ? empty("No access", "This needs the root role.") : notice("bad", describe(error)));
    }
  };
  order.addEventListener("change", refresh);
  while (!signal.aborted) {
    if (!document.hidden) await refresh();
    await sleep(REFRESH_MS);
  }
}

/** @type {(top: Top, rate: Rate) => HTMLElement[]} */
function sections({ keyspaces = [], users = [], clients = [], prefixes = [], problems = [] }, rate) {
  const warnings = problems.map((problem) => notice("warning", describe(problem)));
  if (keyspaces.length === 0) return [...warnings, empty("No requests", "No client has called in the last seconds.")];
  const named = users.filter(({ name }) => name);
  const lists = Object.entries({ Keyspace: keyspaces, User: named, Client: clients, Prefix: prefixes });
  return [...warnings, ...lists.flatMap(([title, sources]) => (sources.length ? ranking(title, sources, rate) : []))];
}

/** @type {(name: Bytes) => HTMLElement} */
function sourceName(name) {
  if (name === "") return h("span", { class: "muted" }, "Other keys");
  // A request for every key starts at this one.
  if (name === "\0") return h("span", { class: "muted" }, "All keys");
  return h("span", { class: "code" }, preview(name));
}

/** @type {(title: string, sources: LoadSource[], rate: Rate) => HTMLElement} */
function ranking(title, sources, rate) {
  const rates = { "Requests/s": "number rate", "Bytes/s": "number rate", "Time/s": "number rate" };
  const isTotal = title === "Keyspace";
  const list = table({ [title]: "wide", ...(!isTotal && { Keyspace: "optional" }), ...rates });
  const largest = [...sources].sort((a, b) => Number(b[rate] ?? 0) - Number(a[rate] ?? 0)).slice(0, ROWS);
  for (const source of largest) {
    const name = isTotal ? h("span", { class: "code" }, source.keyspace) : sourceName(fromWire(source.name));
    list.body.append(
      list.row(
        name,
        ...(isTotal ? [] : [source.keyspace]),
        rounded(Number(source.millirequests_per_second ?? 0) / 1000),
        size(source.bytes_per_second),
        `${rounded(Number(source.micros_per_second ?? 0) / 1000)} ms`,
      ),
    );
  }
  return list.element;
}
