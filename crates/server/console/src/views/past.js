// The revisions that have changed the keys under a prefix, newest first. It reads the backup only when asked.

import { call } from "../api.js";
import { fromWire, preview } from "../bytes.js";
import { action, badge, checkboxField, fill, h, sleep } from "../dom.js";
import { count, dateTime, plural, timeZone } from "../format.js";
import { link } from "../navigation.js";
import { commonPrefix } from "../revision.js";
import { progress, undoLink } from "./revert.js";

const PAGE = 50;
const REPLAY_POLL_MS = 250;

/**
 * Resolves once the first page is there, with the revision at which the list ends.
 * @type {(prefix: Bytes, signal: AbortSignal) => Promise<{element: HTMLElement, revision: string}>}
 */
export async function pastChanges(prefix, signal) {
  const first = { key: btoa(prefix), is_prefix: true, limit: PAGE, revision: "0", only_deletions: false };
  const [page, extent] = await Promise.all([
    call("quorate/changes", first, { signal }),
    call("quorate/revision-at", {}, { signal }),
  ]);
  const hasBackup = Boolean(extent.has_backup);
  const content = h("div", {}, changeList(first, page, hasBackup, signal));
  const problems = h("div");
  const filter = h("input", { type: "checkbox" });
  filter.addEventListener(
    "change",
    action(problems, async () => {
      const request = { ...first, only_deletions: filter.checked };
      fill(content, changeList(request, await call("quorate/changes", request, { signal }), hasBackup, signal));
    }),
  );
  const title = h("div", { class: "bar" }, h("h2", {}, "Earlier changes"), checkboxField("Only deletions", filter));
  return { element: h("section", { class: "card" }, title, problems, content), revision: page.revision };
}

/** @type {(first: {revision: string}, page: ChangesResponse, hasBackup: boolean, signal: AbortSignal) => HTMLElement} */
function changeList(first, page, hasBackup, signal) {
  const list = h("ol", { class: "revisions" });
  const note = h("p", { class: "muted" });
  const problems = h("div");
  const more = h("button", { class: "more" });
  const request = { ...first };
  let isInBackup = false;
  const show = (/** @type {ChangesResponse} */ { changes = [], next, revision, ...known }) => {
    if (isInBackup && revision !== request.revision) {
      list.append(h("li", { class: "muted" }, `The backup has a gap after revision ${count(revision)}.`));
    }
    list.append(...changes.map(changeItem));
    const after = known.known_after_revision ?? "1";
    const hasOlder = after !== "1" && hasBackup && !(isInBackup && after === request.revision);
    const since = known.known_since_seconds ? `, at ${dateTime(Number(known.known_since_seconds) * 1000)}` : "";
    const end =
      after === "1" ? "There are no earlier changes." : `This list begins after revision ${count(after)}${since}.`;
    fill(note, !next && end, !next && after !== "1" && " Older changes have been compacted.");
    fill(more, next ? "Show older changes" : "Read older changes from the backup");
    more.hidden = !next && !hasOlder;
    isInBackup ||= !next;
    request.revision = next ?? after;
  };
  const read = async () =>
    isInBackup ? readBackup(request, note, signal) : call("quorate/changes", request, { signal });
  more.addEventListener(
    "click",
    action(problems, async () => show(await read())),
  );
  show(page);
  return h("div", {}, list, note, problems, more);
}

/** @type {(changes: {revision: string}, status: HTMLElement, signal: AbortSignal) => Promise<ChangesResponse>} */
async function readBackup(changes, status, signal) {
  for (;;) {
    const response = await call("quorate/archive-read", { revision: changes.revision, changes }, { signal });
    if (response.changes) return response.changes;
    const { done_bytes = 0, total_bytes = 0 } = response.replay ?? {};
    fill(status, progress("Reading the backup", Number(done_bytes), Number(total_bytes)));
    await sleep(REPLAY_POLL_MS);
  }
}

/** @type {(change: RevisionChanges) => HTMLElement} The revert covers only the keys of that change, or their prefix. */
function changeItem({ revision, time_seconds, puts = "0", deletions = "0", first_key, last_key }) {
  const [first, last] = [fromWire(first_key), fromWire(last_key)];
  const scope = first === last ? { path: first, isPrefix: false } : { path: commonPrefix(first, last), isPrefix: true };
  const keys = plural(Number(puts) + Number(deletions), "key");
  const timeMs = Number(time_seconds ?? 0) * 1000;
  return h(
    "li",
    { class: "bar" },
    h("span", {}, `Revision ${count(revision)}`),
    timeMs > 0 && h("time", { datetime: new Date(timeMs).toISOString(), title: timeZone() }, dateTime(timeMs)),
    puts !== "0" && badge("info", "Written"),
    deletions !== "0" && badge("bad", "Deleted"),
    scope.isPrefix
      ? h("span", { class: "code" }, scope.path ? `${keys} under ${preview(scope.path)}` : keys)
      : link("history", first),
    undoLink(revision, scope.path, "Revert to before this"),
  );
}
