// Plans and writes a revert, as `quorate revert` does. It never overwrites a change that its plan has not seen.

import { call, isDenied, keyspace } from "./api.js";
import { prefixRange, preview, shellQuote } from "./bytes.js";
import { REPLAY_POLL_MS } from "./changelog.js";
import { sleep } from "./dom.js";
import { hexId, size } from "./format.js";
import { changedKeys, keyOf, revisionBefore } from "./revision.js";

/** The page holds the old and the current value of every key in a plan. */
export const KEYS_MAX = 10_000;
export const BYTES_MAX = 32_000_000;

/** These fit a member's default limits. A larger value gets a transaction of its own. */
const BATCH_KEYS_MAX = 128;
const BATCH_BYTES_MAX = 2 ** 20;
const FRAMING_BYTES_PER_KEY = 64;

/** What a member charges against the quota for a put, in addition to its key and value. */
const PUT_BYTES = 256;
/** How far the leader's clock may be ahead of the browser's. */
const CLOCK_SKEW_MS = 60_000;
const NO_COMPACTION = "raise its quota or enlarge the disk, and do not compact, which discards the old values";

const LEASE_LOOKUPS_MAX = 4;

/**
 * @typedef {object} Scope
 * @property {Bytes} path
 * @property {boolean} isPrefix
 * @property {"missing" | "next"} [selection] Unless it is set, all keys are reverted. "missing" only brings back
 *   deleted keys, as `--only-missing` does. "next" undoes the revision after the point, of which `path` need only name
 *   one key: it reverts the keys that this put, and brings back those that it deleted if they are still missing.
 */

/** @typedef {Scope & {includes: (change: KeyChange) => boolean, deleted?: Bytes[]}} Keys What is compared. */
/** @typedef {{from_revision: string} | {from_time_millis: string}} Point */

/**
 * @typedef {object} Difference
 * @property {string} fromRevision The revision to go back to.
 * @property {string} revision The revision that it was compared with.
 * @property {string} clusterId Tells the keyspace from a later one of the same name.
 * @property {KeyChange[]} changes Empty if `isTooLarge`.
 * @property {boolean} [isTooLarge]
 * @property {boolean} [isFromArchive]
 */

/**
 * @typedef {object} Skipped The keys that a plan's `changes` leave out.
 * @property {KeyChange[]} leaseEnded
 * @property {KeyChange[]} leased The others that had a lease then or have one now.
 * @property {Bytes[]} recreated The keys that the undone revision deleted, and that exist again.
 */

/** @typedef {Difference & Skipped & {scope: Scope, timeMs: number | null}} Plan `timeMs` is when the point was. */

/**
 * @typedef {object} Outcome
 * @property {number} written Includes the keys that turned out to be reverted already.
 * @property {number} transactions Those that are known to have been applied.
 * @property {KeyChange[]} conflicts The keys that changed after the plan.
 * @property {KeyChange[]} leaseEnded
 * @property {string} [undoRevision] The revision before the first write.
 * @property {unknown} [error] Why the revert stopped early. Its last transaction may have been written.
 */

/** @type {(kv: KeyValue | undefined) => number} */
const valueBytes = (kv) => Math.floor(((kv?.value?.replace(/=+$/, "").length ?? 0) * 3) / 4);

/** @type {(change: KeyChange) => number} As a member counts it. The guard repeats the key. */
const requestBytes = (change) => 2 * keyOf(change).length + valueBytes(change.before);

/** @type {(change: KeyChange) => boolean} */
const isLeased = ({ before, after }) => Boolean(before?.lease ?? after?.lease);

/** @type {(one: KeyValue | undefined, other: KeyValue | undefined) => boolean} */
const isSame = (one, other) => one?.key === other?.key && one?.value === other?.value && one?.lease === other?.lease;

/** @type {(error: unknown) => string} */
const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @typedef {[point: Point, signal: AbortSignal, report: import("./changelog.js").Report]} Reading */

/** @type {(scope: Scope, ...reading: Reading) => Promise<Plan>} */
export async function planRevert(scope, point, signal, report) {
  const keys = await selectKeys(scope, point, signal, report);
  const difference = await compare(keys, point, signal, report);
  const [writable, leaseEnded] = await splitByLease(difference.changes, signal);
  const [changes, leased] = [writable.filter((change) => !isLeased(change)), writable.filter(isLeased)];
  const timeMs = "from_time_millis" in point ? Number(point.from_time_millis) : await timeOf(difference, signal);
  const differing = new Set(difference.changes.map(keyOf));
  const recreated = (keys.deleted ?? []).filter((key) => !differing.has(key));
  return { ...difference, scope: keys, changes, leaseEnded, leased, recreated, timeMs };
}

/** @type {(change: KeyChange) => boolean} */
const isMissing = ({ after }) => after === undefined;

/** @type {(scope: Scope, ...reading: Reading) => Promise<Keys>} */
async function selectKeys(scope, point, signal, report) {
  if (scope.selection !== "next") return { ...scope, includes: scope.selection ? isMissing : () => true };
  if (!("from_revision" in point)) throw new Error("Undoing one change needs its revision.");
  const revision = String(BigInt(point.from_revision) + 1n);
  const { kinds, ...range } = await changedKeys(revision, scope.path, KEYS_MAX, signal, report);
  // Only the deletion of a range has that many keys.
  if (!kinds) return { ...range, selection: "missing", includes: isMissing };
  const includes = (/** @type {KeyChange} */ change) => {
    const kind = kinds.get(keyOf(change));
    return kind === "put" || (kind === "deleted" && isMissing(change));
  };
  const deleted = Array.from(kinds.keys()).filter((key) => kinds.get(key) === "deleted");
  return { ...range, selection: "next", includes, deleted };
}

/**
 * Searches back for the write that followed the point.
 * @type {(difference: Difference, signal: AbortSignal) => Promise<number | null>}
 */
async function timeOf({ fromRevision, revision }, signal) {
  if (fromRevision === revision) return Date.now();
  let [earlier, later, isKnown] = [0, Date.now() + CLOCK_SKEW_MS, false];
  for (let step = CLOCK_SKEW_MS; later - earlier > (isKnown ? 1000 : 1); step *= 4) {
    const ms = Math.max(Math.floor((earlier + later) / 2), later - step);
    const found = BigInt((await call("quorate/revision-at", { time_millis: String(ms) }, { signal })).revision ?? 0);
    if (found > BigInt(fromRevision)) later = ms;
    else [earlier, isKnown] = [ms, found > 0n];
  }
  return isKnown ? earlier : null;
}

/** @type {(scope: Scope, signal: AbortSignal) => Promise<boolean>} */
export async function hasKeys({ path, isPrefix }, signal) {
  const range = isPrefix ? prefixRange(path) : { key: btoa(path) };
  return (await call("kv/range", { ...range, keys_only: true, limit: "1" }, { signal })).kvs !== undefined;
}

/**
 * Reads the history if it reaches back to the point, and otherwise the archive.
 * @type {(scope: Keys, ...reading: Reading) => Promise<Difference>}
 */
async function compare(scope, point, signal, report) {
  const from_revision =
    "from_revision" in point
      ? point.from_revision
      : (await call("quorate/revision-at", { time_millis: point.from_time_millis }, { signal })).revision;
  if (from_revision) {
    try {
      if (!scope.isPrefix) return await compareKey(scope, from_revision, signal);
      return await comparePages("quorate/diff", scope, { from_revision }, signal, report);
    } catch (error) {
      if (!messageOf(error).includes("compacted")) throw error;
    }
  }
  try {
    const from = from_revision ? { from_revision } : point;
    return { ...(await comparePages("quorate/archive-diff", scope, from, signal, report)), isFromArchive: true };
  } catch (cause) {
    const reason = from_revision ? `revision ${from_revision} is compacted` : "the history has no record of that time";
    throw new Error(`${reason}, and reading the backup failed: ${messageOf(cause)}`, { cause });
  }
}

/**
 * A diff would need permission for every key that begins with this one.
 * @type {(keys: Keys, fromRevision: string, signal: AbortSignal) => Promise<Difference>}
 */
async function compareKey({ path: key, includes }, fromRevision, signal) {
  const before = (await call("kv/range", { key: btoa(key), revision: fromRevision }, { signal })).kvs?.[0];
  const { header, kvs } = await call("kv/range", { key: btoa(key) }, { signal });
  const after = kvs?.[0];
  const changes = isSame(before, after) ? [] : [{ before, after }].filter(includes);
  return { fromRevision, revision: header.revision, clusterId: header.cluster_id, changes };
}

/** @type {(route: "quorate/diff" | "quorate/archive-diff", keys: Keys, ...reading: Reading) => Promise<Difference>} */
async function comparePages(route, { path, isPrefix, includes }, point, signal, report) {
  const request = { prefix: btoa(path), ...point, start: "", revision: "0", limit: isPrefix ? 0 : 1 };
  const changes = [];
  let bytes = 0;
  for (;;) {
    const page = await call(route, request, { signal });
    if (page.replay) {
      report(page.replay);
      await sleep(REPLAY_POLL_MS);
      continue;
    }
    for (const change of page.changes ?? []) {
      if ((!isPrefix && keyOf(change) !== path) || !includes(change)) continue;
      changes.push(change);
      bytes += keyOf(change).length + valueBytes(change.before) + valueBytes(change.after);
    }
    const fromRevision = "from_revision" in point ? point.from_revision : (page.from_revision ?? "0");
    const revisions = { fromRevision, revision: page.revision, clusterId: page.header.cluster_id };
    if (!isPrefix) return { ...revisions, changes }; // A key sorts first in its own prefix.
    if (changes.length > KEYS_MAX || bytes > BYTES_MAX) return { ...revisions, changes: [], isTooLarge: true };
    if (!page.next) return { ...revisions, changes };
    [request.start, request.revision] = [page.next, page.revision];
  }
}

/** @type {(changes: KeyChange[], signal?: AbortSignal) => Promise<[writable: KeyChange[], leaseEnded: KeyChange[]]>} */
async function splitByLease(changes, signal) {
  const leases = new Set(changes.flatMap(({ before }) => before?.lease ?? [])).values();
  const ended = new Set();
  const lookUp = async () => {
    for (const ID of leases) {
      try {
        if (Number((await call("lease/timetolive", { ID }, { signal })).TTL) < 0) ended.add(ID);
      } catch (error) {
        // Only a lease that exists has keys that the user may not read.
        if (!isDenied(error)) throw error;
      }
    }
  };
  await Promise.all(Array.from({ length: LEASE_LOOKUPS_MAX }, lookUp));
  const hasEnded = (/** @type {KeyChange} */ { before }) => ended.has(before?.lease);
  return [changes.filter((change) => !hasEnded(change)), changes.filter(hasEnded)];
}

/** @type {(changes: KeyChange[]) => KeyChange[][]} One batch for each transaction. */
export function batches(changes) {
  /** @type {KeyChange[][]} */
  const all = [];
  let bytes = 0;
  for (const change of changes) {
    // The key is in the guard and in both branches.
    const added = 3 * keyOf(change).length + valueBytes(change.before) + FRAMING_BYTES_PER_KEY;
    const last = all.at(-1);
    if (last && last.length < BATCH_KEYS_MAX && bytes + added <= BATCH_BYTES_MAX) {
      last.push(change);
      bytes += added;
    } else {
      all.push([change]);
      bytes = added;
    }
  }
  return all;
}

/**
 * Rejects unless the quota, the request limit and the user's permissions allow every write. Changes nothing.
 * @type {(changes: KeyChange[]) => Promise<void>}
 */
export async function checkRevert(changes) {
  const puts = changes.filter(({ before }) => before);
  // The space comes first, because even a probe raises the alarm if it exceeds the quota. Deletions always fit.
  if (puts.length > 0) await checkRoom(changes);
  for (const batch of batches(changes)) {
    await probe(
      batch.map((change) => operation({ ...change, before: change.before && { ...change.before, value: "" } })),
    );
  }
  const largest = puts.toSorted((one, other) => requestBytes(one) - requestBytes(other)).at(-1);
  if (!largest) return;
  // The real request has the key three times.
  const value = btoa("\0".repeat(requestBytes(largest)));
  await probe([{ request_put: { key: btoa(keyOf(largest)), value } }]).catch((cause) => {
    if (!/too large|larger than/.test(messageOf(cause))) throw cause;
    const key = preview(keyOf(largest));
    throw new Error(`${key} exceeds the members' --max-request-bytes; raise it, or leave the key out`, { cause });
  });
}

/** @type {(changes: KeyChange[]) => Promise<void>} */
async function checkRoom(changes) {
  // An engine's pages are not full.
  const needed = (changes.reduce((sum, change) => sum + PUT_BYTES + requestBytes(change), 0) * 9) / 8;
  for (const { report } of (await call("quorate/overview", {})).members) {
    const free = Math.max(0, Number(report?.quota_bytes) - Number(report?.quota_used_bytes ?? 0));
    if (report?.quota_bytes && free <= needed) {
      throw new Error(
        `the revert needs about ${size(needed)}, but the keyspace has room for ${size(free)}; ${NO_COMPACTION}`,
      );
    }
  }
}

/**
 * A member validates and authorizes the failure branch of a transaction without conditions, but never executes it.
 * @type {(failure: object[]) => Promise<unknown>}
 */
const probe = (failure) => call("kv/txn", { failure }).catch((error) => Promise.reject(withAdvice(error)));

/** @type {(error: unknown) => unknown} */
const withAdvice = (error) =>
  messageOf(error).includes("space exceeded")
    ? new Error(`the keyspace is full; ${NO_COMPACTION}`, { cause: error })
    : error;

/**
 * Never rejects. A revert in one transaction writes every key or none.
 * @type {(plan: Plan, report: (doneKeys: number) => void) => Promise<Outcome>}
 */
export async function applyRevert(plan, report) {
  /** @type {Outcome} */
  const outcome = { written: 0, transactions: 0, conflicts: [], leaseEnded: [...plan.leaseEnded] };
  const all = batches(plan.changes);
  let doneKeys = 0;
  const isUnhindered = () => outcome.conflicts.length === 0 && outcome.leaseEnded.length === plan.leaseEnded.length;
  try {
    for (const batch of all) {
      const { header } = await call("kv/range", { key: btoa(keyOf(batch[0])), count_only: true });
      if (header.cluster_id !== plan.clusterId)
        throw new Error("another keyspace has taken this name since the preview");
      let rest = await attempt(batch, outcome);
      while (rest.length > 0 && (all.length > 1 || isUnhindered())) rest = await attempt(rest, outcome);
      report((doneKeys += batch.length));
    }
  } catch (error) {
    outcome.error = withAdvice(error);
  }
  return outcome;
}

/**
 * Writes the whole batch, or records the keys that prevent that and returns the others.
 * @type {(batch: KeyChange[], outcome: Outcome) => Promise<KeyChange[]>}
 */
async function attempt(batch, outcome) {
  let response;
  try {
    response = await call("kv/txn", transaction(batch));
  } catch (error) {
    if (!messageOf(error).includes("lease not found")) throw error;
    const [rest, leaseEnded] = await splitByLease(batch);
    if (leaseEnded.length === 0) throw error;
    outcome.leaseEnded.push(...leaseEnded);
    return rest;
  }
  if (response.succeeded) {
    outcome.written += batch.length;
    outcome.transactions += 1;
    outcome.undoRevision ??= revisionBefore(response.header.revision);
    return [];
  }
  const current = (response.responses ?? []).map(({ response_range }) => response_range?.kvs?.[0]);
  const changed = batch.filter(({ after }, index) => after?.mod_revision !== current[index]?.mod_revision);
  for (const change of changed) {
    // A key that is already as it should be is no conflict. It may be this very write, repeated after a lost reply.
    const now = (await call("kv/range", { key: btoa(keyOf(change)) })).kvs?.[0];
    if (isSame(change.before, now)) outcome.written += 1;
    else outcome.conflicts.push(change);
  }
  return batch.filter((change) => !changed.includes(change));
}

/** @type {(change: KeyChange) => object} */
function operation(change) {
  const [key, { before }] = [btoa(keyOf(change)), change];
  return before
    ? { request_put: { key, value: before.value, lease: before.lease } }
    : { request_delete_range: { key } };
}

/** @type {(batch: KeyChange[]) => object} */
function transaction(batch) {
  const keyed = batch.map((change) => ({ key: btoa(keyOf(change)), ...change }));
  return {
    compare: keyed.map(({ key, after }) => ({ key, target: "MOD", mod_revision: after?.mod_revision ?? "0" })),
    success: batch.map(operation),
    failure: keyed.map(({ key }) => ({ request_range: { key, keys_only: true } })),
  };
}

/** @type {(plan: Plan) => string} As the command line prints it. */
export const clusterName = ({ clusterId }) => hexId(clusterId).replace(/^0+(?=.)/, "");

/** @type {(plan: Plan) => string | null} Null if no command line can hold the prefix. */
export function revertCommand(plan) {
  const { path: prefix, selection } = plan.scope;
  if (prefix.includes("\0")) return null;
  const target = `--cluster-id ${clusterName(plan)}${keyspace && ` --keyspace ${shellQuote(keyspace)}`}`;
  const options = `${selection ? "--only-missing " : ""}--to-revision ${plan.fromRevision} ${target}`;
  const word = shellQuote(prefix);
  return prefix.startsWith("-") ? `quorate revert ${options} -- ${word}` : `quorate revert ${word} ${options}`;
}
