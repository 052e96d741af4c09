// Leases with their time left and their keys: all of them, soonest to expire first, or those with an ID or key.

import { call, isDenied } from "../api.js";
import { fromWire, parentOf, prefixRange } from "../bytes.js";
import { action, badge, empty, fill, h, heading, loading, patch, sleep, table } from "../dom.js";
import { count, duration, plural } from "../format.js";
import { go, jumpForm, leaseLink, link } from "../navigation.js";

const PAGE = 25;
const KEYS_IN_LIST = 3;
const KEYS_MAX = 1000;
/** How many of a lease's locks are looked up. */
const LOCKS_MAX = 10;
/** How often to check for renewals. The time left is counted down in between. */
const REFRESH_MS = 5000;

/**
 * @typedef {object} Countdown
 * @property {string} id
 * @property {HTMLElement} cell
 * @property {number} granted
 * @property {number | null} deadline Null once it has expired.
 * @property {number} checked
 * @property {boolean} isStale Whether the latest check has failed.
 * @property {Map<Bytes, HTMLElement>} locks The keys that stand for a lock, and where their role is shown.
 */

/** @type {View} */
export async function leasesView(main, wanted, signal) {
  const [problems, content] = [h("div"), h("div", { class: "page" }, loading())];
  const summary = h("span", { class: "muted" }, wanted !== "" && link("leases", "", "All leases", ""));
  fill(
    main,
    heading("Leases", h("button", { click: () => go("leases", wanted) }, "Refresh")),
    h("div", { class: "bar" }, summary, jumpForm("leases", "Lease ID, key or prefix", "Find", wanted)),
    problems,
    content,
  );
  const ids = wanted ? await findIds(wanted, signal) : await allIds(signal);
  if (!ids) {
    const hint =
      "Listing them needs permission to read all of their keys. Open a lease from one of your keys, or by its ID.";
    return fill(content, empty("You cannot list the leases", hint));
  }
  if (ids.length === 0 && wanted) {
    return fill(content, empty("No such lease", "No lease has this ID, or a key that begins with this."));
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
    const added = statuses.map((status, index) => {
      const [id, granted] = [page[index], Number(status.grantedTTL ?? 0)];
      const keys = (status.keys ?? []).map(fromWire);
      // A lock or an election has one key for each contender, which ends with the ID of its lease.
      const lockKeys = keys.filter((key) => key.endsWith(`/${BigInt.asUintN(64, BigInt(id)).toString(16)}`));
      const locks = new Map(lockKeys.slice(0, LOCKS_MAX).map((key) => [key, h("span")]));
      const countdown = { id, cell: h("span", { class: "countdown" }), granted, locks, ...timing(status) };
      const links = keyLinks([...new Set([...lockKeys, ...keys])], wanted ? KEYS_MAX : KEYS_IN_LIST, locks);
      list.body.append(list.row(leaseLink(id), countdown.cell, granted > 0 && duration(granted), links));
      draw(countdown);
      return countdown;
    });
    countdowns.push(...added);
    await drawRoles(added, signal);
    more.hidden = countdowns.length === ids.length;
  };
  more.addEventListener("click", action(problems, load));
  await load();
  fill(content, list.element, more);

  while (!signal.aborted) {
    const due = countdowns.filter(
      ({ deadline, checked }) => deadline && Date.now() > Math.min(deadline, checked + REFRESH_MS),
    );
    const refresh = (/** @type {Countdown} */ countdown) =>
      call("lease/timetolive", { ID: countdown.id }, { signal }).then(
        (status) => Object.assign(countdown, timing(status)),
        // The header shows the reason.
        () => (countdown.isStale = true),
      );
    if (!document.hidden) await Promise.all([...due.map(refresh), drawRoles(due, signal)]);
    countdowns.forEach(draw);
    await sleep(1000);
  }
}

/**
 * The lease with this ID, or else those of the first keys with this prefix.
 * @type {(wanted: Bytes, signal: AbortSignal) => Promise<string[]>}
 */
async function findIds(wanted, signal) {
  const [, sign, digits] = /^\s*(-?)([0-9a-f]{1,16})\s*$/i.exec(wanted) ?? [];
  const ID = digits && String(BigInt.asIntN(64, BigInt(sign + BigInt(`0x${digits}`))));
  if (ID && (await call("lease/timetolive", { ID }, { signal })).TTL !== "-1") return [ID];
  const read = (/** @type {object} */ range) =>
    call("kv/range", { ...range, keys_only: true, limit: KEYS_MAX }, { signal });
  // A user may have access to one key only.
  const { kvs = [] } = await read(prefixRange(wanted)).catch((error) =>
    isDenied(error) ? read({ key: btoa(wanted) }) : Promise.reject(error),
  );
  // A lock's holder has the oldest key, and its waiters follow in order.
  kvs.sort((a, b) => Number(a.create_revision) - Number(b.create_revision));
  return Array.from(new Set(kvs.flatMap(({ lease }) => lease ?? [])));
}

/** @type {(countdowns: Countdown[], signal: AbortSignal) => Promise<void>} Tells each lock's holder from its waiters. */
async function drawRoles(countdowns, signal) {
  const cells = countdowns.flatMap(({ locks }) => Array.from(locks));
  const lookUp = async (/** @type {Bytes} */ lock) => {
    const request = { ...prefixRange(lock), keys_only: true, sort_target: "CREATE", sort_order: "ASCEND" };
    const queue = await call("kv/range", { ...request, limit: KEYS_MAX }, { signal }).catch(() => null);
    const keys = queue?.kvs?.map(({ key }) => fromWire(key)) ?? [];
    for (const [key, cell] of cells.filter(([key]) => parentOf(key) === lock)) {
      const place = keys.indexOf(key);
      if (place === 0) patch(cell, badge("good", "Holder"));
      else patch(cell, place > 0 && badge("plain", `Waiter ${count(place)}`));
    }
  };
  await Promise.all(Array.from(new Set(cells.map(([key]) => parentOf(key))), lookUp));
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

/** @type {(status: LeaseStatus) => {deadline: number | null, checked: number, isStale: boolean}} */
const timing = ({ TTL = "0" }) => ({
  deadline: TTL === "-1" ? null : Date.now() + Number(TTL) * 1000,
  checked: Date.now(),
  isStale: false,
});

/** @type {(countdown: Countdown) => void} */
function draw({ cell, granted, deadline, isStale }) {
  if (isStale) return patch(cell, badge("plain", "Unknown"));
  if (deadline === null) return patch(cell, badge("plain", "Expired"));
  const left = (deadline - Date.now()) / 1000;
  patch(cell, h("progress", { max: String(granted), value: left.toFixed(), "aria-hidden": "true" }), duration(left));
}

/** @type {(keys: Bytes[], shown: number, locks: Map<Bytes, HTMLElement>) => HTMLElement} */
function keyLinks(keys, shown, locks) {
  return h(
    "div",
    { class: "stack" },
    ...keys.slice(0, shown).map((key) => h("span", {}, link("key", key), " ", locks.get(key))),
    keys.length === 0 && h("span", { class: "muted" }, "None"),
    keys.length > shown && h("span", { class: "muted" }, `and ${count(keys.length - shown)} more`),
  );
}
