// Finds the likeliest mistake in a list of changes, by the rule of `quorate history --prefix`: the burst of deletions
// whose revert brings back the most keys.
//
// A key that was created during a burst does not return with it, and so does not count. That passes over work queues.

import { commonPrefix } from "./changelog.js";

/** Deletions under one prefix form a burst if they are at most this far apart. */
const GAP_SECONDS_MAX = 5;

/**
 * @typedef {object} Burst
 * @property {RevisionChanges} first Its oldest change.
 * @property {RevisionChanges[]} counted The changes whose keys existed before `first`.
 * @property {number} keys How many keys those deleted.
 * @property {boolean} isQueue Whether it has deleted a key that was created during it.
 */

/** @type {(later: RevisionChanges, earlier: RevisionChanges) => boolean} */
const isSoon = (later, earlier) =>
  earlier.time_seconds !== undefined &&
  Number(later.time_seconds ?? 0) <= Number(earlier.time_seconds) + GAP_SECONDS_MAX;

/** @type {(burst: Burst | undefined, earlier: RevisionChanges) => Burst} */
function extend(burst, earlier) {
  const later = burst?.counted ?? [];
  const kept = later.filter(({ create_revision }) => Number(create_revision ?? 0) < Number(earlier.revision));
  const counted = [...kept, earlier];
  const keys = counted.reduce((sum, { deletions }) => sum + Number(deletions), 0);
  return { first: earlier, counted, keys, isQueue: Boolean(burst?.isQueue) || kept.length < later.length };
}

/** @type {(changes: RevisionChanges[]) => Burst | undefined} Takes the changes newest first. */
export function likeliestMistake(changes) {
  /** @type {Map<Bytes, Burst>} */
  const open = new Map();
  /** @type {Burst | undefined} */
  let likeliest;
  // Keys with a lease come and go, and a revert skips them.
  for (const change of changes.filter(({ deletions, was_leased }) => deletions && !was_leased)) {
    const prefix = commonPrefix(change);
    const later = prefix.endsWith("/") ? open.get(prefix) : undefined;
    const burst = extend(later && isSoon(later.first, change) ? later : undefined, change);
    open.set(prefix, burst);
    const winsTie = burst.keys === likeliest?.keys && likeliest.isQueue && !burst.isQueue;
    if (burst.keys > (likeliest?.keys ?? 0) || winsTie) likeliest = burst;
  }
  return likeliest;
}
