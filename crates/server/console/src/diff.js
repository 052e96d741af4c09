// Shows the lines that differ between two values, and each value whole. It leaves out no change without saying so.

import { escape, fromText, toText } from "./bytes.js";
import { compute } from "./compute.js";
import { describe, fill, h, notice } from "./dom.js";
import { count, plural } from "./format.js";
import { decode, foldManagedFields } from "./kubernetes.js";
import { decodeFailure, foldable, formatSwitch, hexDump, indentJson, valueViewer } from "./value.js";

/** More rows are shown on request, because laying them out is slow. */
const PAGE_ROWS = 2000;
const CONTEXT_LINES = 3;
/** How much of a long line is shown on each side of its change. */
const CONTEXT_CHARACTERS = 200;

/** Characters that would make two different lines look the same. */
const INVISIBLE = /[\r\u00a0\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @typedef {[oldStart: number, oldEnd: number, newStart: number, newEnd: number]} Hunk */

/** @type {(text: string) => HTMLElement} */
const remark = (text) => h("p", { class: "muted" }, text);

/** @type {(before: Bytes, after: Bytes) => HTMLElement} */
export function diffViewer(before, after) {
  const [changes, output] = [later(() => changesViewer(before, after)), h("div")];
  const show = (/** @type {string} */ side) => {
    const value = side === "Old value" ? before : after;
    fill(output, side === "Changes" ? changes : later(async () => valueViewer(value, await decode(value))));
  };
  show("Changes");
  const sides = formatSwitch({ Changes: true, "Old value": before !== "", "New value": after !== "" }, "Changes", show);
  sides.ariaLabel = "Show";
  return h("div", {}, sides, output);
}

/** @type {(render: () => Promise<HTMLElement>) => HTMLElement} A placeholder until `render` has finished. */
function later(render) {
  const element = h("div", {}, remark("Loading…"));
  render()
    .catch((error) => notice("warning", `The changes are not shown. ${describe(error)}`))
    .then((content) => fill(element, content));
  return element;
}

/** @type {(before: Bytes, after: Bytes) => Promise<HTMLElement>} */
async function changesViewer(before, after) {
  if (before === after) return remark(after ? "The value is the same." : "The value is empty.");
  const values = [before, after];
  const results = await Promise.all(values.map((value) => decode(value)));
  const decoded = results.map(({ yaml }, index) => (values[index] === "" ? "" : (yaml?.trimEnd() ?? null)));
  // The ciphertext of an encrypted value changes with every write.
  const isSame = decoded[0] !== null && decoded[0] === decoded[1];
  const folded = decoded.map((yaml) => yaml && foldManagedFields(yaml));
  const canFold = !isSame && !decoded.includes(null) && folded.some((yaml, index) => yaml !== decoded[index]);
  const render = (/** @type {boolean} */ isFolded) =>
    isFolded && folded[0] === folded[1]
      ? remark("Only managedFields differs.")
      : later(() => linesViewer(toLines(before, after, isFolded ? folded : decoded)));
  return h(
    "div",
    { class: "page" },
    decodeFailure(results.find(({ error }) => error)?.error),
    isSame && remark(`${results[1].summary}: only the stored bytes differ.`),
    canFold ? foldable(render) : render(false),
  );
}

/**
 * Splits both values into lines, in the most readable form that both have and that shows their difference.
 * @type {(before: Bytes, after: Bytes, decoded: (string | null)[]) => string[][]}
 */
function toLines(before, after, decoded) {
  const texts = [toText(before), toText(after)];
  // Indenting replaces the line ends, and so would hide that they have changed.
  const mayIndent = before === "" || after === "" || before.includes("\r") === after.includes("\r");
  const indented = texts.map((text) => (mayIndent ? text && indentJson(text) : null));
  const form = [decoded, indented, texts].find(([a, b]) => a !== null && b !== null && a !== b);
  return (form ?? [hexDump(before), hexDump(after)]).map((text) => (text ? text.split("\n") : []));
}

/** @type {(sides: string[][]) => Promise<Hunk[]>} The server compares the lines by number, without their text. */
async function findHunks(sides) {
  /** @type {Map<string, number>} */
  const numbers = new Map();
  for (const line of sides.flat()) numbers.set(line, numbers.get(line) ?? numbers.size);
  const request = JSON.stringify(sides.map((lines) => lines.map((line) => numbers.get(line))));
  return /** @type {Hunk[]} */ (await compute("diff", request));
}

/** @type {(sides: string[][]) => Promise<HTMLElement>} */
async function linesViewer([old, fresh]) {
  const hunks = await findHunks([old, fresh]);
  const removed = hunks.reduce((sum, [start, end]) => sum + end - start, 0);
  const added = removed + fresh.length - old.length;
  const viewer = h("div", { class: "diff", tabindex: "0" });
  const more = h("button", { type: "button" }, "Show more changes");
  const pending = rows(old, fresh, hunks);
  let next = pending.next();
  const showMore = () => {
    for (let shown = 0; !next.done && shown < PAGE_ROWS; shown++, next = pending.next()) viewer.append(next.value);
    more.hidden = Boolean(next.done);
  };
  more.addEventListener("click", showMore);
  showMore();
  const summary = h("small", {}, `${plural(removed, "line")} removed, ${count(added)} added`);
  return h("div", {}, viewer, h("div", { class: "bar summary" }, summary, more));
}

/** @type {(old: string[], fresh: string[], hunks: Hunk[]) => Generator<HTMLElement, void>} */
function* rows(old, fresh, hunks) {
  let position = 0;
  for (const hunk of hunks) {
    const [oldStart, oldEnd, newStart, newEnd] = hunk;
    yield* contextRows(old.slice(position, oldStart), hunk !== hunks[0], true);
    const [removed, added] = [old.slice(oldStart, oldEnd), fresh.slice(newStart, newEnd)];
    // Alternating keeps a long hunk from showing only its removals.
    for (let index = 0; index < Math.max(removed.length, added.length); index++) {
      const [was, is] = [removed.at(index), added.at(index)];
      if (was !== undefined) yield h("del", {}, "- ", ...changedLine(was, is));
      if (is !== undefined) yield h("ins", {}, "+ ", ...changedLine(is, was));
    }
    position = oldEnd;
  }
  yield* contextRows(old.slice(position), true, false);
}

/** @type {(lines: string[], followsHunk: boolean, precedesHunk: boolean) => HTMLElement[]} */
function contextRows(lines, followsHunk, precedesHunk) {
  const [head, tail] = [followsHunk ? CONTEXT_LINES : 0, precedesHunk ? CONTEXT_LINES : 0];
  const row = (/** @type {string} */ line) => h("div", {}, `  ${startOf(Array.from(line))}`);
  if (lines.length <= head + tail) return lines.map(row);
  const gap = h("div", { class: "gap" }, plural(lines.length - head - tail, "unchanged line"));
  return [...lines.slice(0, head).map(row), gap, ...lines.slice(lines.length - tail).map(row)];
}

/** @type {(line: string, other: string | undefined) => (Node | string)[]} Marks the part that `other` does not share. */
function changedLine(line, other) {
  const [own, theirs] = [Array.from(line), Array.from(other ?? "")];
  const shared = Math.min(own.length, theirs.length);
  let [head, tail] = [0, 0];
  while (head < shared && own[head] === theirs[head]) head++;
  while (head + tail < shared && own.at(-1 - tail) === theirs.at(-1 - tail)) tail++;
  if (head + tail === 0) return [visible(own)];
  const changed = h("mark", {}, visible(own.slice(head, own.length - tail)));
  return [endOf(own.slice(0, head)), changed, startOf(own.slice(own.length - tail))];
}

/** @type {(characters: string[]) => string} */
const visible = (characters) =>
  characters.join("").replace(INVISIBLE, (found) => ({ "\r": "␍", "\u00a0": "⍽" })[found] ?? escape(fromText(found)));

/** @type {(characters: string[]) => string} */
const startOf = (characters) =>
  visible(characters.slice(0, CONTEXT_CHARACTERS)) + (characters.length > CONTEXT_CHARACTERS ? "…" : "");

/** @type {(characters: string[]) => string} */
const endOf = (characters) =>
  (characters.length > CONTEXT_CHARACTERS ? "…" : "") + visible(characters.slice(-CONTEXT_CHARACTERS));
