// A key's versions, each with its difference from the one before. Compacted versions come from the backup.

import { call, read } from "../api.js";
import { fromWire } from "../bytes.js";
import { readBackup, readChanges } from "../changelog.js";
import { diffViewer } from "../diff.js";
import { action, badge, changeBadge, describe, empty, fill, h, heading, loading, notice, timestamp } from "../dom.js";
import { count, size } from "../format.js";
import { decode } from "../kubernetes.js";
import { breadcrumbs, link } from "../navigation.js";
import { valueViewer } from "../value.js";
import { backupProgress } from "./past.js";
import { revertLink, undoLink } from "./revert.js";

/** @import { Cursor, Report } from "../changelog.js" */

const PAGE = 20;

/** @typedef {KeyEvent & {timeMs: number, compactRevision: bigint}} Version `timeMs` is 0 if it is not known. */
/** @typedef {{versions: Version[], older: Cursor | null}} Versions */

/** @type {View} */
export async function historyView(main, key, signal) {
  const revert = revertLink({ path: key, isPrefix: false }, "", "Revert");
  const top = [heading("History", revert, link("key", key, "Open key", "button")), breadcrumbs("keys", key)];
  const [list, status, problems] = [h("div", { class: "page" }), h("div", {}, loading()), h("div")];
  const more = h("button", { class: "more", hidden: true });
  fill(main, ...top, list, status, problems, more);
  /** @type {Version[]} */
  const versions = [];
  /** @type {Cursor | null} */
  let cursor = { revision: "0", isInBackup: false };
  const readPage = async (/** @type {Cursor} */ from) => {
    const page = await (from.isInBackup ? fromBackup : fromHistory)(key, from, signal, backupProgress(status));
    // The oldest version in the history is also in the backup.
    const oldest = versions.at(-1)?.kv.mod_revision;
    versions.push(...page.versions.filter(({ kv }) => !oldest || BigInt(kv.mod_revision) < BigInt(oldest)));
    cursor = page.older;
  };
  const draw = () => {
    // The last version was drawn without the one before it.
    list.lastChild?.remove();
    for (let index = list.childElementCount; index < versions.length; index++) {
      list.append(version(key, versions[index], versions[index + 1], versions[0]));
    }
    const oldest = versions.at(-1);
    const isCut = !cursor && oldest !== undefined && oldest.kv.version !== "1";
    const none = empty("No history", "The key was never written, or compaction has discarded its versions.");
    fill(status, isCut && h("p", { class: "muted" }, "Compaction has discarded the older versions."));
    if (!cursor && !oldest) fill(status, none);
    fill(more, cursor?.isInBackup ? "Read older versions from the backup" : "Show older versions");
    more.hidden = !cursor;
  };
  const load = async () => {
    const known = versions.length;
    try {
      // A part of the backup may have nothing on this key.
      while (cursor && versions.length === known) await readPage(cursor);
    } finally {
      draw();
    }
  };
  more.addEventListener("click", action(problems, load));
  await readPage(cursor);
  draw();
  // Without any value to show, the user is looking for what only the backup has.
  if (versions.every(({ type }) => type)) {
    const explain = (/** @type {unknown} */ error) => `The older versions have been compacted. ${describe(error)}`;
    await load().catch((error) => fill(problems, notice("warning", explain(error))));
  }
}

/** @type {(key: Bytes, cursor: Cursor, signal: AbortSignal) => Promise<Versions>} */
async function fromHistory(key, { revision }, signal) {
  const page = await read("quorate/history", { key: btoa(key), revision, limit: PAGE }, signal);
  const compactRevision = BigInt(page.compact_revision ?? 0);
  const versions = (page.events ?? []).map((event, index) => {
    return { ...event, timeMs: Number(page.time_seconds?.[index] ?? 0) * 1000, compactRevision };
  });
  if (page.next) return { versions, older: { revision: page.next, isInBackup: false } };
  if (compactRevision <= 1n) return { versions, older: null };
  // Without a leader, the backup cannot be read either.
  const extent = await call("quorate/revision-at", {}, { signal }).catch(() => null);
  return { versions, older: extent?.has_backup ? { revision: String(compactRevision), isInBackup: true } : null };
}

/** @type {(key: Bytes, cursor: Cursor, signal: AbortSignal, report: Report) => Promise<Versions>} */
async function fromBackup(key, cursor, signal, report) {
  const { changes, older, knownAfter } = await readChanges({ key: btoa(key), limit: PAGE }, cursor, signal, report);
  /** @type {Version[]} */
  const versions = changes.map(({ kv, revision, time_seconds }) => ({
    ...(kv ? { kv } : { type: "DELETE", kv: { key: btoa(key), mod_revision: revision } }),
    timeMs: Number(time_seconds ?? 0) * 1000,
    compactRevision: 0n,
  }));
  if (older || knownAfter === "1") return { versions, older };
  // A version that is older than the backup is in its first base.
  const { range } = await readBackup({ revision: knownAfter, range: { key: btoa(key) } }, signal, report);
  const survivors = (range?.kvs ?? []).map((kv) => ({ kv, timeMs: 0, compactRevision: BigInt(knownAfter) }));
  return { versions: [...versions, ...survivors], older };
}

/** @type {(key: Bytes, event: Version, previous: KeyEvent | undefined, newest: KeyEvent) => HTMLElement} */
function version(key, event, previous, newest) {
  const { kv, type, timeMs, compactRevision } = event;
  const [value, revision] = [fromWire(kv.value), count(kv.mod_revision)];
  // The oldest version outlives the revision that wrote it.
  const readableAt = BigInt(kv.mod_revision) < compactRevision ? String(compactRevision) : kv.mod_revision;
  return h(
    "section",
    { class: "card version", "aria-label": `Revision ${revision}` },
    h(
      "div",
      { class: "bar" },
      h("h2", {}, `Revision ${revision}`),
      changeBadge(event),
      timestamp(timeMs),
      h("span", { class: "muted" }, !type && `Version ${count(kv.version)}, ${size(value.length)}`),
      type && undoLink(kv.mod_revision, key, "Undo this deletion"),
      event === newest
        ? !type && badge("plain", "Current")
        : revertLink({ path: key, isPrefix: false }, readableAt, "Revert to this"),
    ),
    content(event, previous),
  );
}

/** @type {(event: KeyEvent, previous: KeyEvent | undefined) => HTMLElement | null} */
function content({ kv, type }, previous) {
  const value = fromWire(kv.value);
  if (type) return previous ? diffViewer(fromWire(previous.kv.value), "") : null;
  if (kv.version === "1") return diffViewer("", value);
  if (Number(previous?.kv.version) === Number(kv.version) - 1) return diffViewer(fromWire(previous?.kv.value), value);
  // A difference from anything but the version before would show changes that this one did not make.
  const whole = h("div");
  decode(value).then((decoded) => fill(whole, valueViewer(value, decoded)));
  return whole;
}
