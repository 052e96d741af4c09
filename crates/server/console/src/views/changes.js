// The changes under a prefix: a live feed with one row for each revision, above the list of the earlier ones.

import { isDenied, watch } from "../api.js";
import { fromWire, prefixRange, preview } from "../bytes.js";
import { badge, changeBadge, describe, fill, h, heading, notice, patch, sleep, table } from "../dom.js";
import { clock, count, plural } from "../format.js";
import { decode, isEncoded } from "../kubernetes.js";
import { breadcrumbs, jumpForm, permissions } from "../navigation.js";
import { changeBadges, changedKeys, pastChanges, undoChange } from "./past.js";
import { revertLink } from "./revert.js";

const ROWS_MAX = 200;
const DRAW_MS = 250;
const RETRY_MS = 1000;
const PREVIEW_LENGTH = 80;
const SUMMARY_LENGTH = 200;

/** @typedef {RevisionChanges & {event: KeyEvent, receivedMs: number}} Row `event` is the revision's first. */

/** @type {View} */
export async function changesView(main, prefix, signal) {
  const list = table({
    Received: "optional",
    Revision: "number",
    Change: "",
    Key: "half",
    Value: "half code optional",
    Undo: "optional",
  });
  list.element.classList.add("feed");
  const [status, problems] = [h("span", { class: "actions" }), h("div")];
  const content = h("div");
  const earlier = h("div");
  const pause = h("button", { "aria-pressed": "false" }, "Pause");
  const feed = { state: badge("plain", "Connecting"), total: 0, isPaused: false };
  pause.addEventListener("click", () => (pause.ariaPressed = String((feed.isPaused = !feed.isPaused))));
  fill(
    main,
    heading("Changes", status, pause, revertLink({ path: prefix, isPrefix: true }, "", "Revert")),
    h(
      "div",
      { class: "bar" },
      breadcrumbs("changes", prefix),
      jumpForm("changes", "Prefix", "Watch", prefix),
      jumpForm("history", "Key", "Versions"),
    ),
    problems,
    content,
    earlier,
  );

  /** @type {Row[]} The newest revisions that are not drawn yet, oldest first. */
  let waiting = [];
  /** @type {Row[]} Those of a response whose last fragment has yet to arrive. */
  let partial = [];
  const timer = setInterval(() => {
    // New rows move all others, so a click would hit another revision than the user has aimed at.
    const isHeld = feed.isPaused || main.querySelector("tbody:hover, .revisions:hover, .notice:hover") !== null;
    let detail = feed.total > ROWS_MAX ? `, the last ${ROWS_MAX} shown` : "";
    if (isHeld && waiting.length > 0) detail = feed.isPaused ? ", paused" : ", paused while you point at the list";
    patch(status, h("span", { class: "muted" }, plural(feed.total, "change") + detail), feed.state.cloneNode(true));
    if (isHeld || waiting.length === 0) return;
    list.body.prepend(...waiting.reverse().map((row) => list.row(...cells(row))));
    waiting = [];
    while (list.body.childElementCount > ROWS_MAX) list.body.lastChild?.remove();
    if (!list.element.isConnected) fill(content, list.element);
  }, DRAW_MS);
  signal.addEventListener("abort", () => clearInterval(timer));

  // `start_revision` follows the feed, so that a new watch resumes without a gap.
  const request = { ...prefixRange(prefix), fragment: true, start_revision: "0" };
  /** @type {(response: WatchResponse) => void} */
  const receive = ({ header, events = [], created, canceled, fragment, compact_revision }) => {
    if (compact_revision) {
      request.start_revision = "0";
      fill(problems, notice("warning", "Compaction overtook the feed, so some changes are missing."));
    }
    if (canceled) return;
    feed.state = badge("good", "Live");
    const seen = created && request.start_revision === "0" ? header.revision : events.at(-1)?.kv.mod_revision;
    if (seen && !fragment) request.start_revision = String(BigInt(seen) + 1n);
    // A new watch repeats the fragments of a response that was cut off.
    if (created) partial = [];
    events.forEach((event) => addEvent(partial, event));
    if (fragment) return;
    feed.total += partial.length;
    [waiting, partial] = [[...waiting, ...partial].slice(-ROWS_MAX), []];
  };
  try {
    const { element, revision } = await pastChanges(prefix, signal);
    fill(earlier, element);
    request.start_revision = String(BigInt(revision) + 1n);
  } catch (error) {
    // The feed explains a missing permission, and waits for a quorum.
    if (!isDenied(error)) fill(earlier, notice("bad", `The earlier changes are not shown. ${describe(error)}`));
  }
  while (!signal.aborted) {
    const error = await watch(request, signal, receive).catch((/** @type {unknown} */ error) => error);
    if (isDenied(error)) {
      feed.state = badge("bad", "No permission");
      return fill(content, await permissions("changes", signal));
    }
    feed.state = badge("warning", `${describe(error)} Reconnecting`);
    await sleep(RETRY_MS);
  }
}

/** @type {(rows: Row[], event: KeyEvent) => void} */
function addEvent(rows, event) {
  const { key, mod_revision: revision } = event.kv;
  if (rows.at(-1)?.revision !== revision) {
    rows.push({ revision, first_key: key, last_key: key, event, receivedMs: Date.now() });
  }
  const row = rows[rows.length - 1];
  const kind = event.type ? "deletions" : "puts";
  row[kind] = String(Number(row[kind] ?? 0) + 1);
  if (fromWire(key) < fromWire(row.first_key)) row.first_key = key;
  if (fromWire(key) > fromWire(row.last_key)) row.last_key = key;
}

/** @type {(row: Row) => import("../dom.js").Child[]} */
function cells(row) {
  const isOneKey = row.first_key === row.last_key;
  return [
    clock(row.receivedMs),
    count(row.revision),
    isOneKey ? changeBadge(row.event) : h("span", {}, ...changeBadges(row)),
    changedKeys(row),
    isOneKey && valueCell(fromWire(row.event.kv.value)),
    undoChange(row),
  ];
}

/** @type {(value: Bytes) => HTMLElement} */
function valueCell(value) {
  const cell = h("span", {}, preview(value, PREVIEW_LENGTH));
  if (!isEncoded(value)) return cell;
  // In a busy feed, most rows are gone before their turn.
  decode(value, () => cell.isConnected).then(({ summary }) => summary && fill(cell, summary.slice(0, SUMMARY_LENGTH)));
  return cell;
}
