// Polls what the members remember of the recent past: their events, and the traffic of the last hour.

import { call } from "./api.js";
import { sleep } from "./dom.js";

const POLL_MS = 2000;
const OPTIONS = { needsLeader: false, timeoutMs: 4000 };
const EVENTS_MAX = 100;

/** The newest intervals are requested again, because a member may have added its part late. */
const OVERLAP_MS = 20_000;

/** How far back the charts go at most. */
export const HOUR_MS = 3_600_000;

/** It is kept while the member is unreachable. */
export const recent = {
  /** @type {Events | null} */
  story: null,
  /** @type {TrafficInterval[]} Oldest first. */
  intervals: [],
  intervalMs: 5000,
};

/** @type {(interval: TrafficInterval) => number} */
export const endOf = (interval) => Number(interval.end_millis);

/** @type {(signal: AbortSignal) => Promise<void>} */
async function pollEvents(signal) {
  recent.story = await call("quorate/events", { limit: EVENTS_MAX }, { ...OPTIONS, signal });
}

/** @type {(signal: AbortSignal) => Promise<void>} */
async function pollTraffic(signal) {
  const newest = recent.intervals.at(-1);
  const request = { since_millis: String(newest ? Math.max(0, endOf(newest) - OVERLAP_MS) : 0) };
  const { intervals = [], interval_millis } = await call("quorate/traffic", request, { ...OPTIONS, signal });
  const ends = intervals.map(endOf);
  const [first, last] = [Math.min(...ends), Math.max(...ends)];
  const earlier = recent.intervals.filter((it) => endOf(it) < first && endOf(it) > last - HOUR_MS);
  recent.intervals = [...earlier, ...intervals];
  recent.intervalMs = Number(interval_millis);
}

/**
 * Calls `updated` after each poll. A failure leaves the earlier data, and the overview's poll reports the connection.
 * @type {(updated: () => void, signal: AbortSignal) => Promise<void>}
 */
export async function followRecentPast(updated, signal) {
  while (!signal.aborted) {
    if (!document.hidden || !recent.story) {
      await Promise.allSettled([pollEvents(signal), pollTraffic(signal)]);
      if (!signal.aborted) updated();
    }
    await sleep(POLL_MS);
  }
}
