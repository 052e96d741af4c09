// The revisions that have changed the keys under a prefix, newest first. It reads the backup only when asked.

import { call } from "../api.js";
import { likeliestMistake } from "../bursts.js";
import { fromWire, preview } from "../bytes.js";
import { commonPrefix, readBackup, readChanges } from "../changelog.js";
import { action, badge, checkboxField, describe, field, fill, h, loading, notice, sleep, timestamp } from "../dom.js";
import { count, dateTime, parseTime, plural, timeZone } from "../format.js";
import { link } from "../navigation.js";
import { revisionBefore } from "../revision.js";
import { progress, revertLink, undoLink } from "./revert.js";

/** @import { Cursor, Page, Report, Selection } from "../changelog.js" */

const PAGE = 50;
/** How far back the search for a mistake goes by itself. A page has up to 1,000 revisions with deletions. */
const HINT_PAGES_MAX = 10;
const HINT_PATIENCE_MS = 1000;

/** @typedef {{prefix: Bytes, onlyDeletions: boolean, sinceMs: number, untilMs: number}} Filter A time of 0 is open. */

/** @type {(status: HTMLElement) => Report} */
export const backupProgress =
  (status) =>
  ({ done_bytes = "0", total_bytes = "0" }) =>
    fill(status, progress("Reading the backup", Number(done_bytes), Number(total_bytes)));

/**
 * Resolves once the first page is there, with the revision at which the list ends.
 * @type {(prefix: Bytes, signal: AbortSignal) => Promise<{element: HTMLElement, revision: string}>}
 */
export async function pastChanges(prefix, signal) {
  const content = h("div", { class: "page" });
  const [since, until] = [0, 1].map(() => h("input", { placeholder: "YYYY-MM-DD HH:MM:SS", autocomplete: "off" }));
  const deletions = h("input", { type: "checkbox" });
  let current = new AbortController();
  const load = async () => {
    current.abort();
    current = new AbortController();
    const list = h("div", { class: "page" }, loading());
    fill(content, list);
    const [sinceMs, untilMs] = [since, until].map(({ value }) => (value.trim() ? parseTime(value) : 0));
    if (untilMs > 0 && sinceMs > untilMs) throw new Error("The period ends before it begins.");
    const filter = { prefix, onlyDeletions: deletions.checked, sinceMs, untilMs };
    return showChanges(list, filter, AbortSignal.any([signal, current.signal]));
  };
  const reload = (/** @type {Event} */ event) => {
    event.preventDefault();
    const loaded = load();
    const list = content.firstElementChild;
    loaded.catch((error) => list && fill(list, notice("bad", describe(error))));
  };
  deletions.addEventListener("change", reload);
  const form = h(
    "form",
    { class: "inline", submit: reload },
    field(`Since (${timeZone()})`, since),
    field("Until", until),
    h("button", {}, "Filter"),
    checkboxField("Only deletions", deletions),
  );
  const revision = await load();
  return { element: h("section", { class: "card" }, h("h2", {}, "Earlier changes"), form, content), revision };
}

/** @type {(untilMs: number, signal: AbortSignal, report: Report) => Promise<{start: Cursor, hasBackup: boolean}>} */
async function findStart(untilMs, signal, report) {
  const isPast = untilMs > 0 && untilMs + 1000 < Date.now();
  // The period includes its last second.
  const point = isPast ? { time_millis: String(untilMs + 1000) } : {};
  const extent = await call("quorate/revision-at", point, { signal });
  const hasBackup = Boolean(extent.has_backup);
  if (!isPast) return { start: { revision: "0", isInBackup: false }, hasBackup };
  if (extent.revision && BigInt(extent.revision) >= BigInt(extent.compact_revision ?? 0)) {
    return { start: { revision: extent.revision, isInBackup: false }, hasBackup };
  }
  if (!hasBackup) throw new Error(`The history does not reach back to ${dateTime(untilMs)}, and there is no backup.`);
  const revision = extent.revision ?? (await readBackup(point, signal, report)).revision ?? "1";
  return { start: { revision, isInBackup: true }, hasBackup };
}

/** @type {(filter: Filter, change: RevisionChanges) => boolean} */
const isTooOld = ({ sinceMs }, { time_seconds }) => time_seconds !== undefined && Number(time_seconds) * 1000 < sinceMs;

/** @type {(parent: HTMLElement, filter: Filter, signal: AbortSignal) => Promise<string>} Returns the newest revision. */
async function showChanges(parent, filter, signal) {
  const selection = { key: btoa(filter.prefix), is_prefix: true, only_deletions: filter.onlyDeletions, limit: PAGE };
  const { start, hasBackup } = await findStart(filter.untilMs, signal, backupProgress(parent));
  const [hint, list, problems] = [h("div"), h("ol", { class: "revisions" }), h("div")];
  const [note, more] = [h("p", { class: "muted" }), h("button", { class: "more" })];
  /** @type {RevisionChanges[]} What the hint is based on. */
  let known = [];
  const learn = (/** @type {RevisionChanges[]} */ changes) => {
    known = [...known, ...changes].sort((a, b) => Number(b.revision) - Number(a.revision));
    fill(hint, mistakeHint(known));
  };
  let cursor = start;
  const showPage = async () => {
    const page = await readChanges(selection, cursor, signal, backupProgress(note));
    if (cursor.isInBackup && page.revision !== cursor.revision) {
      list.append(h("li", { class: "muted" }, `The backup has a gap after revision ${count(page.revision)}.`));
    }
    const changes = page.changes.filter((change) => !isTooOld(filter, change));
    list.append(...changes.map(changeItem));
    if (cursor.isInBackup) learn(changes);
    const isLast = page.older?.revision === page.knownAfter || !page.older;
    const coversPeriod = page.knownSinceMs > 0 && page.knownSinceMs < filter.sinceMs;
    const isComplete = changes.length < page.changes.length || (isLast && coversPeriod);
    fill(note, isComplete ? "There are no earlier changes in this period." : isLast && horizon(page));
    fill(more, isLast ? "Read older changes from the backup" : "Show older changes");
    more.hidden = isComplete || !page.older || (page.older.isInBackup && !hasBackup);
    cursor = page.older ?? cursor;
    return page.revision;
  };
  more.addEventListener("click", action(problems, showPage));
  const revision = await showPage();
  if (!start.isInBackup) {
    // A late hint moves the rows. The list is complete without one, so it waits only briefly, and ignores a failure.
    const hinted = findDeletions(selection, revision, filter, signal).then(learn, () => {});
    await Promise.race([hinted, sleep(HINT_PATIENCE_MS)]);
  }
  fill(parent, hint, list, note, problems, more);
  return revision;
}

/** @type {(page: Page) => string} */
function horizon({ knownAfter, knownSinceMs }) {
  if (knownAfter === "1") return "There are no earlier changes.";
  const since = knownSinceMs > 0 ? `, at ${dateTime(knownSinceMs)}` : "";
  return `This list begins after revision ${count(knownAfter)}${since}. Older changes have been compacted.`;
}

/** @type {(selection: Selection, revision: string, filter: Filter, signal: AbortSignal) => Promise<RevisionChanges[]>} */
async function findDeletions(selection, revision, filter, signal) {
  const found = [];
  /** @type {Cursor | null} */
  let cursor = { revision, isInBackup: false };
  for (let pages = 0; pages < HINT_PAGES_MAX && cursor && !cursor.isInBackup; pages++) {
    /** @type {Page} */
    const page = await readChanges({ ...selection, only_deletions: true, limit: 0 }, cursor, signal);
    found.push(...page.changes.filter((change) => !isTooOld(filter, change)));
    cursor = page.changes.some((change) => isTooOld(filter, change)) ? null : page.older;
  }
  return found;
}

/** @type {(changes: RevisionChanges[]) => HTMLElement | null} */
function mistakeHint(changes) {
  const burst = likeliestMistake(changes);
  if (!burst) return null;
  const { first, keys } = burst;
  const isPrefix = keys > 1;
  const path = isPrefix ? commonPrefix(first) : fromWire(first.first_key);
  const what = isPrefix ? keysUnder(keys, path) : preview(path);
  const when = first.time_seconds ? `, ${dateTime(Number(first.time_seconds) * 1000)}` : "";
  return notice(
    "info",
    h("span", {}, "Largest deletion: ", h("code", {}, what), `, at revision ${count(first.revision)}${when}.`),
    revertLink({ path, isPrefix, selection: "missing" }, revisionBefore(first.revision), "Bring back what is missing"),
  );
}

/** @type {(keys: number, prefix: Bytes) => string} */
const keysUnder = (keys, prefix) => plural(keys, "key") + (prefix && ` under ${preview(prefix)}`);

/** @type {(change: RevisionChanges) => HTMLElement} The one key of a revision, or the number and prefix of its keys. */
export function changedKeys(change) {
  const { puts = "0", deletions = "0", first_key, last_key } = change;
  if (first_key === last_key) return link("history", fromWire(first_key));
  const prefix = commonPrefix(change);
  return link("keys", prefix, keysUnder(Number(puts) + Number(deletions), prefix));
}

/** @type {(change: RevisionChanges) => HTMLElement[]} */
export const changeBadges = ({ puts, deletions }) => [
  ...(puts ? [badge("info", "Written")] : []),
  ...(deletions ? [badge("bad", "Deleted")] : []),
];

/** @type {(change: RevisionChanges) => HTMLElement} */
export function undoChange(change) {
  const isPrefix = change.first_key !== change.last_key;
  const path = isPrefix ? commonPrefix(change) : fromWire(change.first_key);
  return undoLink(change.revision, path, "Revert to before this");
}

/** @type {(change: RevisionChanges) => HTMLElement} */
const changeItem = (change) =>
  h(
    "li",
    { class: "bar" },
    h("span", {}, `Revision ${count(change.revision)}`),
    timestamp(Number(change.time_seconds ?? 0) * 1000),
    ...changeBadges(change),
    changedKeys(change),
    undoChange(change),
  );
