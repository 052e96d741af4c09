// Finds the keys that one revision has changed, in the history or else in the backup.

import { call, isDenied } from "./api.js";
import { fromWire, parentOf } from "./bytes.js";
import { sleep } from "./dom.js";

export const REPLAY_POLL_MS = 250;

/** @typedef {(replay: ReplayProgress) => void} Report */

/** @type {(change: KeyChange) => Bytes} */
export const keyOf = ({ before, after }) => fromWire((before ?? after)?.key);

/** @type {(revision: string) => string} */
export const revisionBefore = (revision) => String(BigInt(revision) - 1n);

/** @type {(first: Bytes, last: Bytes) => Bytes} What both begin with, up to a slash if it has one. */
export function commonPrefix(first, last) {
  let length = 0;
  while (length < first.length && first[length] === last[length]) length++;
  const common = first.slice(0, length);
  return parentOf(`${common}.`) || common;
}

/**
 * @typedef {object} ChangedKeys
 * @property {Bytes} first
 * @property {Bytes} last
 * @property {Map<Bytes, "put" | "deleted"> | null} kinds Null if there are more keys than the limit.
 */

/**
 * Returns null if the revision has changed nothing near `path`.
 * @param {string} revision
 * @param {Bytes} path One of its keys, or a prefix of one.
 * @param {number} keysMax
 * @param {AbortSignal} signal
 * @param {Report} report
 * @returns {Promise<ChangedKeys | null>}
 */
export async function changedKeys(revision, path, keysMax, signal, report) {
  /** @type {Read} */
  const read = async (kind, request) => {
    try {
      const response = await call(`quorate/${kind}`, { ...request, revision }, { signal });
      // A list of changes ends at a compaction without an error.
      const knownAfter = "known_after_revision" in response && response.known_after_revision;
      if (!knownAfter || BigInt(knownAfter) < BigInt(revision)) return /** @type {never} */ (response);
    } catch (error) {
      if (!(error instanceof Error && error.message.includes("compacted"))) throw error;
    }
    return readBackup(revision, kind, request, signal, report);
  };
  const summary = await summarize(path, read);
  if (summary?.revision !== revision) return null;
  const [first, last] = [fromWire(summary.first_key), fromWire(summary.last_key)];
  if (first === last) return { first, last, kinds: new Map([[first, summary.deletions ? "deleted" : "put"]]) };
  if (Number(summary.puts ?? 0) + Number(summary.deletions ?? 0) > keysMax) return { first, last, kinds: null };

  const kinds = new Map();
  const request = { prefix: btoa(commonPrefix(first, last)), from_revision: revisionBefore(revision) };
  /** @type {string | undefined} */
  let start = summary.first_key;
  while (start && fromWire(start) <= last) {
    /** @type {DiffResponse} */
    const page = await read("diff", { ...request, start });
    for (const change of page.changes ?? []) kinds.set(keyOf(change), change.after ? "put" : "deleted");
    start = page.next;
  }
  return { first, last, kinds };
}

/** @typedef {{changes: ChangesResponse, diff: DiffResponse}} Pages */
/** @typedef {<K extends keyof Pages>(kind: K, request: object) => Promise<Pages[K]>} Read Reads at the revision. */

/**
 * The latest change under the shortest prefix of `path` that the user may read.
 * @type {(path: Bytes, read: Read) => Promise<RevisionChanges | undefined>}
 */
async function summarize(path, read) {
  const folders = Array.from(path.matchAll(/\//g), (slash) => path.slice(0, slash.index + 1));
  for (const prefix of new Set(["", ...folders, path])) {
    try {
      return (await read("changes", { key: btoa(prefix), is_prefix: true, limit: 1 })).changes?.[0];
    } catch (error) {
      if (!isDenied(error)) throw error;
    }
  }
  return (await read("changes", { key: btoa(path), limit: 1 })).changes?.[0];
}

/** @type {<K extends keyof Pages>(revision: string, kind: K, request: object, signal: AbortSignal, report: Report) => Promise<Pages[K]>} */
async function readBackup(revision, kind, request, signal, report) {
  for (;;) {
    const response = await call("quorate/archive-read", { revision, [kind]: request }, { signal }).catch((cause) => {
      throw new Error(`revision ${revision} is compacted, and reading the backup failed: ${cause.message}`, { cause });
    });
    if (response[kind]) return /** @type {never} */ (response[kind]);
    report(response.replay ?? {});
    await sleep(REPLAY_POLL_MS);
  }
}
