// Previews and confirms the revert of a key or a prefix. The argument is `POINT/PATH`, where the point is a revision, a
// time in UTC, or empty. Opening an address never writes.

import { keyspace } from "../api.js";
import { fromWire, preview } from "../bytes.js";
import { diffViewer } from "../diff.js";
import { action, badge, card, confirm, describe, empty, facts, field, fill, h, heading } from "../dom.js";
import { loading, notice } from "../dom.js";
import { count, dateTime, duration, parseTime, plural, size, timeZone } from "../format.js";
import { breadcrumbs, go, link } from "../navigation.js";
import { applyRevert, batches, BYTES_MAX, checkRevert, clusterName, hasKeys, KEYS_MAX } from "../revert.js";
import { planRevert, revertCommand } from "../revert.js";
import { keyOf, revisionBefore } from "../revision.js";
import { formatSwitch } from "../value.js";
import { findDamage } from "../write.js";

/** @import { Outcome, Plan, Point, Scope } from "../revert.js" */

const PAGE = 50;

/** @type {Omit<Scope, "path">[]} Each has a view. */
const KINDS = [
  { isPrefix: true },
  { isPrefix: false },
  { isPrefix: true, selection: "missing" },
  { isPrefix: false, selection: "missing" },
  { isPrefix: true, selection: "next" },
];

/** @type {(scope: Scope) => string} */
function viewOf({ isPrefix, selection }) {
  if (selection === "next") return "revert-next";
  if (!isPrefix) return selection ? "revert-missing-key" : "revert-key";
  return selection ? "revert-missing" : "revert";
}

/** @type {(scope: Scope, point: string, label: string) => HTMLElement} */
export const revertLink = (scope, point, label) => link(viewOf(scope), `${point}/${scope.path}`, label, "button");

/**
 * Reverts only the keys that one revision has changed, and keeps a deleted key that has been written again.
 * @type {(revision: string, path: Bytes, label: string) => HTMLElement} `path` is one of them, or a prefix of one.
 */
export const undoLink = (revision, path, label) =>
  revertLink({ path, isPrefix: true, selection: "next" }, revisionBefore(revision), label);

/** @type {(kind: Omit<Scope, "path">) => View} */
const revertView = (kind) => async (main, argument, signal) => {
  const [, text = "", path = ""] = /^([^/]*)\/?(.*)$/s.exec(argument) ?? [];
  const [asked, point, content] = [{ ...kind, path }, parsePoint(text), h("div", { class: "page" })];
  const top = h("div", { class: "page" });
  const showTop = (/** @type {Scope} */ scope) => {
    const title = heading(scope.isPrefix ? "Revert prefix" : "Revert key", selectionSwitch(scope, text));
    fill(top, title, breadcrumbs("keys", scope.path), scope.selection !== "next" && form);
  };
  const form = pointForm(asked, point);
  // The keys of one change are not known yet.
  if (asked.selection === "next") fill(top, heading("Revert"));
  else showTop(asked);
  fill(main, top, content);
  if (!point) return;
  // An edit outdates the preview and its button, even if they have yet to arrive. The outcome of a revert stays.
  form.addEventListener("input", () => "written" in content.dataset || content.remove());
  fill(content, loading());
  const plan = await planRevert(asked, point, signal, ({ done_bytes, total_bytes }) =>
    fill(content, progress("Reading the backup", Number(done_bytes ?? 0), Number(total_bytes ?? 0))),
  );
  if (asked.selection === "next") showTop(plan.scope);
  if (plan.isTooLarge) return fill(content, tooLarge(plan));
  if (plan.changes.length + plan.leaseEnded.length + plan.leased.length > 0) return showPlan(content, plan);
  fill(content, empty("Nothing to revert", await whyNothing(plan, signal)));
};

/** @type {[name: string, view: View][]} */
export const revertViews = KINDS.map((kind) => [viewOf({ ...kind, path: "" }), revertView(kind)]);

/** @type {(scope: Scope, point: string) => HTMLElement} */
function selectionSwitch(scope, point) {
  /** @type {Map<string, Scope["selection"]>} */
  const choices = new Map([
    ["Only this change", "next"],
    ["Only missing keys", "missing"],
    ["Every difference", undefined],
  ]);
  if (scope.selection !== "next") choices.delete("Only this change");
  const names = Array.from(choices.keys());
  const select = (/** @type {string} */ name) =>
    go(viewOf({ ...scope, selection: choices.get(name) }), `${point}/${scope.path}`);
  const chosen = names.find((name) => choices.get(name) === scope.selection) ?? "";
  const element = formatSwitch(Object.fromEntries(names.map((name) => [name, true])), chosen, select);
  element.ariaLabel = "Keys to revert";
  return element;
}

/** @type {(plan: Plan, signal: AbortSignal) => Promise<string>} */
async function whyNothing({ scope, fromRevision }, signal) {
  if (scope.selection === "next") return "Its keys are as they were before it, or have been created again since.";
  if (!(await hasKeys(scope, signal))) {
    return "No key matches, now or at that point. Check the keyspace, and whether the keys begin with a slash.";
  }
  const revision = `revision ${count(fromRevision)}`;
  return scope.selection ? `No key of ${revision} is missing.` : `There is no difference from ${revision}.`;
}

/** @type {(text: string) => Point | null} */
function parsePoint(text) {
  if (text === "") return null;
  if (/^[1-9]\d*$/.test(text)) return { from_revision: text };
  if (text.endsWith("Z") && Date.parse(text) > 0) return { from_time_millis: String(Date.parse(text)) };
  throw new Error("This address has neither a revision nor a time.");
}

/** @type {(scope: Scope, point: Point | null) => HTMLElement} */
function pointForm(scope, point) {
  const problems = h("div");
  // A date picker would not accept a time that is pasted from the history.
  const time = h("input", { placeholder: "YYYY-MM-DD HH:MM:SS", autocomplete: "off" });
  const revision = h("input", { inputmode: "numeric", autocomplete: "off" });
  time.addEventListener("input", () => (revision.value = ""));
  revision.addEventListener("input", () => (time.value = ""));
  if (point && "from_revision" in point) revision.value = point.from_revision;
  else time.value = dateTime(point ? Number(point.from_time_millis) : Date.now());
  const submit = action(problems, async () => {
    // The console shows revisions with separators.
    const digits = revision.value.replace(/[,\s]/g, "");
    if (!time.value && !/^[1-9]\d*$/.test(digits)) throw new Error("Enter a time, or a revision of at least 1.");
    go(viewOf(scope), `${time.value ? new Date(parseTime(time.value)).toISOString() : digits}/${scope.path}`);
  });
  const fields = [field(`Time (${timeZone()})`, time), field("Or revision", revision)];
  return h(
    "form",
    { class: "card", submit },
    h("div", { class: "inline" }, ...fields, h("button", { class: point ? undefined : "solid" }, "Preview")),
    h("small", {}, "Goes back to the start of that second, or to just after that revision. A preview writes nothing."),
    problems,
  );
}

/** @type {(label: string, done: number, total: number) => HTMLElement} */
export function progress(label, done, total) {
  const bar = h("progress", { value: String(done), max: String(total || 1) });
  return h("label", { class: "loading" }, `${label}… `, bar);
}

/** @type {(plan: Plan) => HTMLElement} */
function tooLarge(plan) {
  const command = revertCommand(plan);
  const limit = `The console reverts up to ${plural(KEYS_MAX, "key")} and ${size(BYTES_MAX)}.`;
  return card(
    "Too large for the console",
    h("p", {}, `${limit} Choose a longer prefix${command ? ", or run:" : "."}`),
    command && h("pre", { class: "value wrap", tabindex: "0" }, command),
  );
}

/** @type {(plan: Plan) => string} */
function whereAndWhen(plan) {
  const { timeMs } = plan;
  const when = timeMs ? `${dateTime(timeMs)}, ${duration((Date.now() - timeMs) / 1000)} ago` : "an unknown time";
  const place = `${keyspace || "default"} of cluster ${clusterName(plan)}`;
  if (!plan.scope.selection) return `Keyspace ${place} goes back to ${when}.`;
  const next = `The keys that revision ${count(Number(plan.fromRevision) + 1)} changed`;
  const keys = plan.scope.selection === "next" ? next : "The missing keys";
  return `${keys} in keyspace ${place} go back to ${when}. Other keys stay as they are.`;
}

/** @type {(content: HTMLElement, plan: Plan, leftOut?: KeyChange[]) => void} */
function showPlan(content, plan, leftOut = []) {
  const { scope, changes, leaseEnded, leased, recreated, fromRevision, isFromArchive } = plan;
  const created = changes.filter(({ after }) => !after).length;
  const deleted = changes.filter(({ before }) => !before).length;
  const changed = changes.length - created - deleted;
  const [problems, label] = [h("div"), `Revert ${plural(changes.length, "key")}`];
  const transactions = batches(changes).length;
  const atomicity =
    transactions > 1
      ? `This revert is not atomic: it takes ${transactions} transactions, and clients can see the states in between. ` +
        "A key that changes after this preview is left alone."
      : "This revert is atomic: if one of its keys changes after this preview, it writes nothing.";
  const revert = action(problems, async () => {
    const counts = `This creates ${count(created)}, changes ${count(changed)} and deletes ${count(deleted)}.`;
    const damage = await describeDamage(changes);
    const warning = damage && h("strong", {}, damage);
    const undo = `Reverting to revision ${count(plan.revision)} undoes it, and every other write since this preview.`;
    if (!(await confirm(`${label}?`, "Revert", warning, whereAndWhen(plan), counts, `${atomicity} ${undo}`))) return;
    await checkRevert(changes).catch((cause) => {
      throw new Error(`${describe(cause)} Nothing was written.`, { cause });
    });
    if (!content.isConnected) throw new Error("Nothing was written, because you left the preview.");
    await write(content, problems, plan);
  });
  const show = (/** @type {Partial<Plan>} */ edit, out = leftOut) => showPlan(content, { ...plan, ...edit }, out);
  const valueOnly = () => show({ changes: leaseEnded.map(keepLease), leaseEnded: [] });
  const includeLeased = () => show({ changes: [...changes, ...leased], leased: [] });
  const leaveOut = (/** @type {KeyChange} */ change) =>
    show({ changes: changes.filter((other) => other !== change) }, [...leftOut, change]);
  fill(
    content,
    h("p", {}, whereAndWhen(plan)),
    facts({
      "Back to revision": h("span", {}, count(fromRevision), isFromArchive && h("small", {}, "From the backup")),
      Create: count(created),
      Change: count(changed),
      Delete: count(deleted),
      Skip: count(leaseEnded.length + leased.length + recreated.length + leftOut.length),
    }),
    problems,
    changes.length > 0 &&
      notice(
        transactions > 1 ? "warning" : "info",
        h("span", {}, atomicity),
        h("button", { class: "solid", click: revert }, label),
      ),
    leased.length > 0 &&
      notice(
        "info",
        h("span", {}, "Keys with a lease belong to running programs. Reverting them can give a lock two holders."),
        h("button", { click: includeLeased }, "Include leased keys"),
      ),
    !scope.isPrefix &&
      leaseEnded.length > 0 &&
      notice(
        "info",
        h("span", {}, "The key can get its old value and keep its current lease. Without one, it is permanent."),
        h("button", { click: valueOnly }, "Preview the value only"),
      ),
    pagedList("Changes", changes, (change) => changeItem(change, changes.length > 1 && (() => leaveOut(change)))),
    skipped(leaseEnded),
    keyList(`Skipped: ${plural(leased.length, "key")} with a lease then or now`, leased),
    pagedList(`Skipped: ${plural(recreated.length, "key")} created again since`, recreated, historyLink),
    keyList(`Left out: ${plural(leftOut.length, "key")}`, leftOut),
  );
}

/** @type {(change: KeyChange) => KeyChange} */
const keepLease = ({ before, after }) => ({ before: before && { ...before, lease: after?.lease }, after });

/** @type {(changes: KeyChange[]) => Promise<string | undefined>} */
async function describeDamage(changes) {
  for (const change of changes.filter(({ before, after }) => before && after)) {
    const damage = await findDamage(fromWire(change.after?.value), fromWire(change.before?.value));
    if (damage) return `It writes ${damage.title} to ${preview(keyOf(change))}.`;
  }
}

/** @type {(change: KeyChange, leaveOut: (() => void) | false) => HTMLElement} The only change is open, and stays. */
function changeItem(change, leaveOut) {
  const { before, after } = change;
  let kind = badge("info", "Change");
  if (!after) kind = badge("good", "Create");
  else if (!before) kind = badge("bad", "Delete");
  const lease = before && before.lease !== after?.lease && (before.lease ? " gets its old lease" : " loses its lease");
  const summary = h("summary", {}, kind, h("code", {}, preview(keyOf(change))), h("small", {}, lease));
  const item = h("details", { open: !leaveOut }, summary);
  const showDiff = () => {
    item.append(diffViewer(fromWire(after?.value), fromWire(before?.value)));
    if (leaveOut) item.append(h("button", { click: leaveOut }, "Leave this key out"));
  };
  item.addEventListener("toggle", showDiff, { once: true });
  return item;
}

/** @type {(key: Bytes) => HTMLElement} */
const historyLink = (key) => link("history", key);

/** @type {(title: string, changes: KeyChange[]) => HTMLElement | null} */
const keyList = (title, changes) => pagedList(title, changes.map(keyOf), historyLink);

/** @type {<T>(title: string, entries: T[], item: (entry: T) => HTMLElement) => HTMLElement | null} */
function pagedList(title, entries, item) {
  if (entries.length === 0) return null;
  const [list, more] = [h("div", { class: "changes" }), h("button", { class: "more" }, "Show more")];
  const showMore = () => {
    list.append(...entries.slice(list.childElementCount, list.childElementCount + PAGE).map(item));
    more.hidden = list.childElementCount === entries.length;
  };
  more.addEventListener("click", showMore);
  showMore();
  return card(title, list, more);
}

/** @type {(changes: KeyChange[]) => HTMLElement | null} */
const skipped = (changes) => keyList(`Skipped: ${plural(changes.length, "key")} whose lease has ended`, changes);

/** @type {(content: HTMLElement, output: HTMLElement, plan: Plan) => Promise<void>} `output` replaces the preview. */
async function write(content, output, plan) {
  const report = (/** @type {number} */ done) => fill(output, progress("Reverting", done, plan.changes.length));
  content.dataset.written = "";
  output.className = "page";
  fill(content, output);
  report(0);
  const outcome = await applyRevert(plan, report);
  const { conflicts, leaseEnded } = outcome;
  const leftAlone = keyList(`Left alone: ${plural(conflicts.length, "key")} that changed after the preview`, conflicts);
  fill(output, h("div", { role: "status" }, result(plan, outcome)), leftAlone, skipped(leaseEnded));
}

/** @type {(plan: Plan, outcome: Outcome) => HTMLElement} */
function result(plan, { written, transactions, undoRevision = plan.revision, error }) {
  const { scope } = plan;
  const isOneRevision = transactions === 1 && !error;
  const undo = revertLink({ ...scope, selection: isOneRevision ? "next" : undefined }, undoRevision, "Undo");
  const again = () => go(viewOf(scope), `${plan.fromRevision}/${scope.path}`);
  if (error) {
    const text = `${describe(error)} The revert stopped with ${count(written)} of ${plural(plan.changes.length, "key")} confirmed.`;
    const buttons = h("div", { class: "actions" }, h("button", { click: again }, "Preview the rest"), undo);
    return notice("bad", h("span", {}, text), buttons);
  }
  if (transactions === 0 && written < plan.changes.length) {
    const text = "Nothing was written, because keys changed after the preview.";
    return notice("bad", h("span", {}, text), h("button", { click: again }, "Preview again"));
  }
  const text = `Reverted ${plural(written, "key")}. To undo this, revert to revision ${count(undoRevision)}.`;
  return notice(written === plan.changes.length ? "good" : "warning", h("span", {}, text), undo);
}
