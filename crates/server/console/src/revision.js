// Finds the keys that one revision has changed, in the history or else in the backup.

import { call, isDenied } from "./api.js";
import { fromWire } from "./bytes.js";
import { commonPrefix, readBackup, readChanges } from "./changelog.js";

/** @import { Report, Selection } from "./changelog.js" */

/** @type {(change: KeyChange) => Bytes} */
export const keyOf = ({ before, after }) => fromWire((before ?? after)?.key);

/** @type {(revision: string) => string} */
export const revisionBefore = (revision) => String(BigInt(revision) - 1n);

/**
 * @typedef {object} ChangedKeys
 * @property {Bytes} path The only key, or the prefix of all.
 * @property {boolean} isPrefix
 * @property {Map<Bytes, "put" | "deleted"> | null} kinds Null if there are more keys than the limit.
 */

/**
 * Leaves out the folders that the user may not read.
 * @param {string} revision
 * @param {Bytes} path One of its keys, or a prefix of one.
 * @param {number} keysMax
 * @param {AbortSignal} signal
 * @param {Report} report
 * @returns {Promise<ChangedKeys>}
 */
export async function changedKeys(revision, path, keysMax, signal, report) {
  const isInBackup =
    BigInt(revision) <= BigInt((await call("quorate/revision-at", {}, { signal })).compact_revision ?? 0);
  const latest = async (/** @type {Selection} */ selection) =>
    (await readChanges(selection, { revision, isInBackup }, signal, report)).changes.at(0);
  const summary = await widestChange(path, latest).catch((cause) => {
    if (!isInBackup) throw cause;
    throw new Error(`revision ${revision} is compacted, and reading the backup failed: ${cause.message}`, { cause });
  });
  if (summary?.revision !== revision) throw new Error(`Revision ${revision} has changed none of these keys.`);
  const [first, last] = [fromWire(summary.first_key), fromWire(summary.last_key)];
  if (first === last) {
    return { path: first, isPrefix: false, kinds: new Map([[first, summary.deletions ? "deleted" : "put"]]) };
  }
  const range = { path: commonPrefix(summary), isPrefix: true };
  if (Number(summary.puts ?? 0) + Number(summary.deletions ?? 0) > keysMax) return { ...range, kinds: null };

  const kinds = new Map();
  const request = { prefix: btoa(range.path), from_revision: revisionBefore(revision), revision };
  /** @type {string | undefined} */
  let start = summary.first_key;
  while (start && fromWire(start) <= last) {
    /** @type {DiffResponse | undefined} */
    const page = isInBackup
      ? (await readBackup({ revision, diff: { ...request, start } }, signal, report)).diff
      : await call("quorate/diff", { ...request, start }, { signal });
    for (const change of page?.changes ?? []) kinds.set(keyOf(change), change.after ? "put" : "deleted");
    start = page?.next;
  }
  return { ...range, kinds };
}

/**
 * The latest change under the shortest prefix of `path` that the user may read.
 * @param {Bytes} path
 * @param {(selection: Selection) => Promise<RevisionChanges | undefined>} latest
 * @returns {Promise<RevisionChanges | undefined>}
 */
async function widestChange(path, latest) {
  const folders = Array.from(path.matchAll(/\//g), (slash) => path.slice(0, slash.index + 1));
  for (const prefix of new Set(["", ...folders, path])) {
    try {
      return await latest({ key: btoa(prefix), is_prefix: true, limit: 1 });
    } catch (error) {
      if (!isDenied(error)) throw error;
    }
  }
  return latest({ key: btoa(path), limit: 1 });
}
