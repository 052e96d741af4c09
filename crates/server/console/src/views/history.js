// A key's versions, each with its difference from the one before.

import { read } from "../api.js";
import { fromWire } from "../bytes.js";
import { diffViewer } from "../diff.js";
import { action, badge, changeBadge, empty, fill, h, heading, loading } from "../dom.js";
import { count, dateTime, size, timeZone } from "../format.js";
import { breadcrumbs, link } from "../navigation.js";
import { revertLink, undoLink } from "./revert.js";

const PAGE = 20;

/** @typedef {KeyEvent & {timeMs: number, compactRevision: bigint}} Version `timeMs` is 0 if it is not known. */

/** @type {View} */
export async function historyView(main, key, signal) {
  const revert = revertLink({ path: key, isPrefix: false }, "", "Revert");
  const top = [heading("History", revert, link("key", key, "Open key", "button")), breadcrumbs("keys", key)];
  fill(main, ...top, loading());
  const [problems, list] = [h("div"), h("div", { class: "page" })];
  const more = h("button", { class: "more" }, "Show older versions");
  /** @type {Version[]} */
  const events = [];
  /** @type {string | undefined} */
  let revision = "0";
  const load = async () => {
    const shown = list.childElementCount;
    // A version can be shown once the one before it has been loaded.
    while (revision && events.length < shown + 2) {
      /** @type {Responses["quorate/history"]} */
      const page = await read("quorate/history", { key: btoa(key), revision, limit: PAGE }, signal);
      const compactRevision = BigInt(page.compact_revision ?? 0);
      page.events?.forEach((event, index) => {
        events.push({ ...event, timeMs: Number(page.time_seconds?.[index] ?? 0) * 1000, compactRevision });
      });
      revision = page.next;
    }
    for (let index = shown; index < events.length - (revision ? 1 : 0); index++) {
      list.append(version(key, events[index], events[index + 1], events[0]));
    }
    more.hidden = !revision;
  };
  more.addEventListener("click", action(problems, load));
  await load();
  const none = empty("No history", "The key was never written, or compaction has discarded its versions.");
  fill(main, ...top, events.length > 0 ? list : none, problems, more);
}

/** @type {(key: Bytes, event: Version, previous: KeyEvent | undefined, newest: KeyEvent) => HTMLElement} */
function version(key, event, previous, newest) {
  const { kv, type, timeMs, compactRevision } = event;
  const [value, revision] = [fromWire(kv.value), count(kv.mod_revision)];
  // The oldest version outlives the revision that wrote it.
  const readableAt = BigInt(kv.mod_revision) < compactRevision ? String(compactRevision) : kv.mod_revision;
  const isCreation = kv.version === "1";
  return h(
    "section",
    { class: "card version", "aria-label": `Revision ${revision}` },
    h(
      "div",
      { class: "bar" },
      h("h2", {}, `Revision ${revision}`),
      changeBadge(event),
      timeMs > 0 && h("time", { datetime: new Date(timeMs).toISOString(), title: timeZone() }, dateTime(timeMs)),
      h("span", { class: "muted" }, !type && `Version ${count(kv.version)}, ${size(value.length)}`),
      type && undoLink(kv.mod_revision, key, "Undo this deletion"),
      event === newest
        ? !type && badge("plain", "Current")
        : revertLink({ path: key, isPrefix: false }, readableAt, "Revert to this"),
    ),
    (previous || !type) && diffViewer(fromWire(previous?.kv.value), value),
    !previous && !isCreation && h("p", { class: "muted" }, "Compaction has discarded the older versions."),
  );
}
