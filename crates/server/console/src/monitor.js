// Polls the cluster overview for as long as the page is open, and derives traffic and events from consecutive ones.

import { call } from "./api.js";
import { describe, sleep } from "./dom.js";
import { hexId } from "./format.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 4000;
/** A poll can take longer than its timeout, because it waits for a sign-in. */
const OVERDUE_MS = 3000;
const EVENTS_MAX = 8;

/** How far back the charts go. */
export const WINDOW_MS = 120_000;

/** @typedef {{perSecond: number, p99Ms: number | null}} Traffic */
/** @typedef {{time: number, reads: Traffic, writes: Traffic}} Sample */

export const cluster = {
  /** @type {Overview | null} The latest response, which is kept while the member is unreachable. */
  overview: null,
  /** When it arrived. */
  time: 0,
  /** Why the latest poll failed, if it did. */
  error: "",
  /** Whether the latest poll has failed or is overdue. No view may then present `overview` as the current state. */
  isStale: false,
  /** @type {Sample[]} */
  samples: [],
  /** @type {{time: number, tone: import("./dom.js").Tone, text: string}[]} Newest first. */
  events: [],
  /** @type {Map<string, string>} Each member's last known zone. */
  zones: new Map(),
  /** Dispatches `update` after each poll, and when one is overdue. */
  updates: new EventTarget(),
};

/** @type {(member: Member) => string} */
export const nameOf = ({ health }) => health.name ?? hexId(health.id);

/**
 * A deposed leader may not know it yet, so the highest term decides.
 * @type {(overview: Overview) => Member | undefined}
 */
export const leaderOf = ({ members }) =>
  members
    .filter(({ health }) => health.is_leader)
    .sort((a, b) => Number(b.health.raft_term) - Number(a.health.raft_term))[0];

/**
 * The requests that all members served between two polls.
 * @type {(before: Overview, after: Overview, kind: "reads" | "writes", seconds: number) => Traffic}
 */
function traffic(before, after, kind, seconds) {
  /** @type {Map<number, number>} */
  const buckets = new Map();
  for (const { health, report } of after.members) {
    const old = before.members.find((member) => member.health.id === health.id)?.report;
    if (!old || !report) continue;
    for (const { max_micros, count } of report[kind] ?? []) {
      const earlier = old[kind]?.find((bucket) => bucket.max_micros === max_micros)?.count ?? 0;
      // A restart resets the counts.
      const added = Math.max(0, Number(count) - Number(earlier));
      buckets.set(Number(max_micros), (buckets.get(Number(max_micros)) ?? 0) + added);
    }
  }
  const total = Array.from(buckets.values()).reduce((sum, count) => sum + count, 0);
  let rank = total * 0.99;
  for (const [maxMicros, count] of Array.from(buckets).sort(([a], [b]) => a - b)) {
    // Each bucket starts at half of its upper bound.
    if (count > 0 && rank <= count)
      return { perSecond: total / seconds, p99Ms: (maxMicros / 2000) * (1 + rank / count) };
    rank -= count;
  }
  return { perSecond: 0, p99Ms: null };
}

/** @type {(tone: import("./dom.js").Tone, text: string) => void} */
function addEvent(tone, text) {
  cluster.events = [{ time: Date.now(), tone, text }, ...cluster.events].slice(0, EVENTS_MAX);
}

/** @type {(before: Overview | null, after: Overview) => void} */
function addEvents(before, after) {
  for (const member of after.members) {
    const old = before?.members.find(({ health }) => health.id === member.health.id);
    if (before && !old) addEvent("info", `${nameOf(member)} was added`);
    else if (!member.is_up && (!old || old.is_up)) addEvent("bad", `${nameOf(member)} is down`);
    else if (member.is_up && old && !old.is_up) addEvent("good", `${nameOf(member)} is back`);
  }
  for (const old of before?.members ?? []) {
    if (!after.members.some(({ health }) => health.id === old.health.id))
      addEvent("info", `${nameOf(old)} was removed`);
  }
  const [was, leader] = [before && leaderOf(before), leaderOf(after)];
  if (leader && leader.health.raft_term !== was?.health.raft_term) {
    addEvent("info", `${nameOf(leader)} is the leader (term ${leader.health.raft_term})`);
  } else if (!leader && was) addEvent("warning", "No leader");
}

async function poll() {
  const overview = await call("quorate/overview", {}, { needsLeader: false, timeoutMs: TIMEOUT_MS });
  const [before, time] = [cluster.overview, Date.now()];
  addEvents(before, overview);
  if (before) {
    const seconds = (time - cluster.time) / 1000;
    const [reads, writes] = [traffic(before, overview, "reads", seconds), traffic(before, overview, "writes", seconds)];
    cluster.samples = [...cluster.samples.filter((sample) => sample.time > time - WINDOW_MS), { time, reads, writes }];
  }
  for (const { health, report } of overview.members) {
    if (report) cluster.zones.set(health.id, report.zone ?? "");
  }
  return { overview, time, error: "", isStale: false };
}

/** @type {(change: Partial<typeof cluster>) => void} */
function publish(change) {
  Object.assign(cluster, change);
  cluster.updates.dispatchEvent(new Event("update"));
}

export async function monitor() {
  for (;;) {
    if (!document.hidden || !cluster.overview) {
      const overdue = setTimeout(() => publish({ isStale: true }), OVERDUE_MS);
      publish(await poll().catch((error) => ({ error: describe(error), isStale: true })));
      clearTimeout(overdue);
    }
    await sleep(POLL_MS);
  }
}
