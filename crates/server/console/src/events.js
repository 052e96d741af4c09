// The list of the cluster's recent events, newest first.

import { h } from "./dom.js";
import { clock, count, dateTime } from "./format.js";
import { recent } from "./recent.js";

/** A longer list of keyspaces or members is abbreviated. */
const NAMES_MAX = 3;

/** @type {Record<string, import("./dom.js").Tone>} */
const TONES = { warning: "warning", critical: "bad", resolved: "good" };

/** @type {(names: string[]) => string} */
function list(names) {
  if (names.length <= NAMES_MAX + 1) return names.join(", ");
  return `${names.slice(0, NAMES_MAX).join(", ")} and ${count(names.length - NAMES_MAX)} more`;
}

/** @type {(millis: string | undefined) => string} With its date, unless that is today's. */
function when(millis) {
  const ms = Number(millis);
  return new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : dateTime(ms);
}

/** @type {(event: ClusterEvent) => HTMLElement} */
function item(event) {
  const { keyspaces = [], seen_by = [], repeats = 0 } = event;
  const notes = [
    event.is_ongoing && "Ongoing",
    keyspaces.length > 0 && `in ${list(keyspaces)}`,
    event.detail,
    ["peer", "quorum"].includes(event.kind) && `seen by ${list(seen_by)}`,
    repeats > 0 && `${count(repeats + 1)} times until ${when(event.last_time_millis)}`,
  ].filter(Boolean);
  const tone = TONES[event.severity] ?? "info";
  const text = h("span", { class: `dot ${tone}` }, event.message, notes.length > 0 && h("small", {}, notes.join("; ")));
  return h("li", {}, h("time", {}, when(event.time_millis)), text);
}

export function eventList() {
  if (!recent.story) return h("div", {}, h("p", { class: "muted" }, "Not received yet."));
  const { events = [], problems = [], omitted, known_since_millis } = recent.story;
  const horizon = omitted
    ? "The command quorate events --since shows earlier ones."
    : `The members remember back to ${when(known_since_millis)}.`;
  return h(
    "div",
    { class: "events", tabindex: "0", role: "group", "aria-label": "Recent events" },
    h("ul", { class: "items" }, ...events.map(item).reverse()),
    ...[horizon, ...problems].map((text) => h("p", { class: "muted" }, text)),
  );
}
