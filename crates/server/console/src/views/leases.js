// Leases with their time left and their keys: all of them, soonest to expire first, or one by its ID.

import { call, isDenied } from "../api.js";
import { fromWire } from "../bytes.js";
import { action, badge, empty, fill, h, heading, loading, patch, sleep, table } from "../dom.js";
import { count, duration, plural } from "../format.js";
import { go, jumpForm, leaseLink, link } from "../navigation.js";

const PAGE = 25;
const KEYS_IN_LIST = 3;
const KEYS_MAX = 1000;
/** How often to check for renewals. The time left is counted down in between. */
const REFRESH_MS = 5000;

/** @typedef {{id: string, cell: HTMLElement, granted: number, deadline: number | null, checked: number}} Countdown */

/** @type {View} */
export async function leasesView(main, wanted, signal) {
  const [problems, content] = [h("div"), h("div", { class: "page" }, loading())];
  const summary = h("span", { class: "muted" }, wanted !== "" && link("leases", "", "All leases", ""));
  fill(
    main,
    heading("Leases", h("button", { click: () => go("leases", wanted) }, "Refresh")),
    h("div", { class: "bar" }, summary, jumpForm("leases", "Lease ID", "Find", wanted)),
    problems,
    content,
  );
  const ids = wanted ? [parseId(wanted)] : await allIds(signal);
  if (!ids) {
    const hint =
      "Listing them needs permission to read all of their keys. Open a lease from one of your keys, or by its ID.";
    return fill(content, empty("You cannot list the leases", hint));
  }
  if (ids.length === 0) {
    return fill(content, empty("No leases", "Try ", h("code", {}, "quorate put session 1 --ttl 5m"), "."));
  }
  if (!wanted) fill(summary, `${plural(ids.length, "lease")}, soonest to expire first`);

  const list = table({ Lease: "", "Time left": "", "Granted for": "optional", Keys: "wide" });
  const more = h("button", { class: "more" }, "Show more");
  /** @type {Countdown[]} */
  const countdowns = [];
  const load = async () => {
    const page = ids.slice(countdowns.length, countdowns.length + PAGE);
    const statuses = await Promise.all(page.map((ID) => call("lease/timetolive", { ID, keys: true }, { signal })));
    statuses.forEach((status, index) => {
      const [id, granted] = [page[index], Number(status.grantedTTL ?? 0)];
      const countdown = { id, cell: h("span", { class: "countdown" }), granted, ...timing(status) };
      const keys = keyLinks(status.keys ?? [], wanted ? KEYS_MAX : KEYS_IN_LIST);
      list.body.append(list.row(leaseLink(id), countdown.cell, granted > 0 && duration(granted), keys));
      countdowns.push(countdown);
      draw(countdown);
    });
    more.hidden = countdowns.length === ids.length;
  };
  more.addEventListener("click", action(problems, load));
  await load();
  if (wanted && countdowns[0].deadline === null) return fill(content, empty("No such lease", "It may have expired."));
  fill(content, list.element, more);

  while (!signal.aborted) {
    const due = countdowns.filter(
      ({ deadline, checked }) => deadline && Date.now() > Math.min(deadline, checked + REFRESH_MS),
    );
    const refresh = async (/** @type {Countdown} */ countdown) =>
      Object.assign(countdown, timing(await call("lease/timetolive", { ID: countdown.id }, { signal })));
    // The header shows why a refresh fails. Meanwhile the countdowns continue.
    if (!document.hidden) await Promise.allSettled(due.map(refresh));
    countdowns.forEach(draw);
    await sleep(1000);
  }
}

/** @type {(text: string) => string} */
function parseId(text) {
  const [, sign, digits] = /^\s*(-?)([0-9a-f]{1,16})\s*$/i.exec(text) ?? [];
  if (!digits) throw new Error("A lease ID has up to 16 hexadecimal digits.");
  return sign + BigInt(`0x${digits}`);
}

/**
 * Returns null if the user may not list leases.
 * @type {(signal: AbortSignal) => Promise<string[] | null>}
 */
async function allIds(signal) {
  try {
    return (await call("lease/leases", {}, { signal })).leases?.map(({ ID }) => ID) ?? [];
  } catch (error) {
    if (isDenied(error)) return null;
    throw error;
  }
}

/** @type {(status: LeaseStatus) => {deadline: number | null, checked: number}} */
const timing = ({ TTL = "0" }) => ({
  deadline: TTL === "-1" ? null : Date.now() + Number(TTL) * 1000,
  checked: Date.now(),
});

/** @type {(countdown: Countdown) => void} */
function draw({ cell, granted, deadline }) {
  if (deadline === null) return patch(cell, badge("plain", "Expired"));
  const left = (deadline - Date.now()) / 1000;
  patch(cell, h("progress", { max: String(granted), value: left.toFixed(), "aria-hidden": "true" }), duration(left));
}

/** @type {(keys: string[], shown: number) => HTMLElement} */
function keyLinks(keys, shown) {
  return h(
    "div",
    { class: "stack" },
    ...keys.slice(0, shown).map((key) => link("key", fromWire(key))),
    keys.length === 0 && h("span", { class: "muted" }, "None"),
    keys.length > shown && h("span", { class: "muted" }, `and ${count(keys.length - shown)} more`),
  );
}
