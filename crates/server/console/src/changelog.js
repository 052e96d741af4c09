// Reads the revisions that have changed a key or a prefix, newest first: from the history, and then from the backup.

import { call } from "./api.js";
import { fromWire, parentOf } from "./bytes.js";
import { sleep } from "./dom.js";

export const REPLAY_POLL_MS = 250;

/** @typedef {{key: string, is_prefix?: boolean, only_deletions?: boolean, limit: number}} Selection */
/** @typedef {(replay: ReplayProgress) => void} Report */

/**
 * @typedef {object} Cursor Where a page begins.
 * @property {string} revision "0" for the latest.
 * @property {boolean} isInBackup
 */

/**
 * @typedef {object} Page
 * @property {RevisionChanges[]} changes
 * @property {string} revision The newest that was examined. It is below the cursor's if the backup has a gap there.
 * @property {Cursor | null} older Null if nothing older is known, even to a backup.
 * @property {string} knownAfter Without `older` in the same source, the pages cover the changes after this revision.
 * @property {number} knownSinceMs 0 if it is not known.
 */

/** @type {(request: object, signal: AbortSignal, report: Report) => Promise<Responses["quorate/archive-read"]>} */
export async function readBackup(request, signal, report) {
  for (;;) {
    const response = await call("quorate/archive-read", request, { signal });
    if (!response.replay) return response;
    report(response.replay);
    await sleep(REPLAY_POLL_MS);
  }
}

/** @type {(selection: Selection, cursor: Cursor, signal: AbortSignal, report?: Report) => Promise<Page>} */
export async function readChanges(selection, { revision, isInBackup }, signal, report = () => {}) {
  const request = { ...selection, revision };
  const page = isInBackup
    ? (await readBackup({ revision, changes: request }, signal, report)).changes
    : await call("quorate/changes", request, { signal });
  const knownAfter = page?.known_after_revision ?? "1";
  const isAtStart = knownAfter === "1" || (isInBackup && BigInt(knownAfter) >= BigInt(revision));
  let older = isAtStart ? null : { revision: knownAfter, isInBackup: true };
  if (page?.next) older = { revision: page.next, isInBackup };
  const knownSinceMs = Number(page?.known_since_seconds ?? 0) * 1000;
  return { changes: page?.changes ?? [], revision: page?.revision ?? revision, older, knownAfter, knownSinceMs };
}

/** @type {(change: RevisionChanges) => Bytes} What its keys begin with, up to a slash if that has one. */
export function commonPrefix({ first_key, last_key }) {
  const [first, last] = [fromWire(first_key), fromWire(last_key)];
  let length = 0;
  while (length < first.length && first[length] === last[length]) length++;
  const common = first.slice(0, length);
  return parentOf(`${common}.`) || common;
}
