// Polls the cluster overview for as long as the page is open.

import { call, isRefusal } from "./api.js";
import { describe, sleep } from "./dom.js";
import { hexId } from "./format.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 4000;
/** A poll can take longer than its timeout, because it waits for a sign-in. */
const OVERDUE_MS = 3000;

export const cluster = {
  /** @type {Overview | null} The latest response, which is kept while the member is unreachable. */
  overview: null,
  /** When it arrived. */
  time: 0,
  /** Why the latest poll failed, if it did. */
  error: "",
  /** Whether it failed for want of an answer, and not because the member refused it. */
  isDisconnected: false,
  /** Whether the latest poll has failed or is overdue. No view may then present `overview` as the current state. */
  isStale: false,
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

async function poll() {
  // A member that asks for a sign-in responds.
  const onLogin = () => publish({ error: "", isDisconnected: false, isStale: true });
  const overview = await call("quorate/overview", {}, { needsLeader: false, timeoutMs: TIMEOUT_MS, onLogin });
  for (const { health, report } of overview.members) {
    if (report) cluster.zones.set(health.id, report.zone ?? "");
  }
  return { overview, time: Date.now(), error: "", isDisconnected: false, isStale: false };
}

/** @type {(error: unknown) => Partial<typeof cluster>} */
const failed = (error) => ({ error: describe(error), isDisconnected: !isRefusal(error), isStale: true });

/** @type {(change: Partial<typeof cluster>) => void} */
function publish(change) {
  Object.assign(cluster, change);
  cluster.updates.dispatchEvent(new Event("update"));
}

export async function monitor() {
  for (;;) {
    if (!document.hidden || !cluster.overview) {
      const overdue = setTimeout(() => publish({ isStale: true }), OVERDUE_MS);
      publish(await poll().catch(failed));
      clearTimeout(overdue);
    }
    await sleep(POLL_MS);
  }
}
