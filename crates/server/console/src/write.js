// Writes one key. A write never replaces a change that the user has not seen, and is safe to repeat after a lost reply.

import { call, isRefusal } from "./api.js";
import { fromWire } from "./bytes.js";
import { describe } from "./dom.js";
import { decode, isEncoded } from "./kubernetes.js";
import { isJsonDocument, jsonError } from "./value.js";

/** @typedef {{value: Bytes, ttlSeconds?: number} | null} Wanted Null deletes the key. */

/**
 * @typedef {object} Result
 * @property {boolean} succeeded
 * @property {KeyValue} [current] After a conflict, the key, unless it is missing.
 * @property {string} [revision] That of the write, unless its reply was lost.
 */

/** @type {(current: KeyValue | undefined, wanted: Wanted) => boolean} */
const holds = (current, wanted) => (current && fromWire(current.value)) === wanted?.value;

/** @type {(outcome: string, cause: unknown) => Promise<never>} Adds to an error what it means for the data. */
const rejectWith = (outcome, cause) => Promise.reject(new Error(`${describe(cause)} ${outcome}`, { cause }));

/** @type {(cause: unknown) => Promise<never>} For the error of a call that precedes the write. */
export const notAttempted = (cause) => rejectWith("This attempt changed nothing.", cause);

/** @type {(txn: object) => Promise<Responses["kv/txn"]>} Its error says whether the transaction may have been applied. */
export const commit = (txn) =>
  call("kv/txn", txn).catch((cause) =>
    isRefusal(cause) ? notAttempted(cause) : rejectWith("The change may or may not have been made.", cause),
  );

/**
 * Returns a function that writes the key if it is still `expected`, or as an earlier call of that function left it.
 * A key that was expected to exist keeps its lease.
 * @param {Bytes} key
 * @param {string} [clusterId] That of the keyspace in which the user has read the key.
 * @returns {(expected: KeyValue | undefined, wanted: Wanted) => Promise<Result>}
 */
export function keyWriter(key, clusterId) {
  const range = { key: btoa(key) };
  /** @type {Wanted[]} Any of them may have been written although its call failed. */
  const sent = [];
  return async (expected, wanted) => {
    const { header, kvs } = await call("kv/range", range).catch(notAttempted);
    if (clusterId && header.cluster_id !== clusterId) {
      throw new Error("Another keyspace has taken this name since you opened the key. Nothing was written.");
    }
    const seen = kvs?.[0];
    if (seen?.mod_revision !== expected?.mod_revision) {
      const own = sent.findLast((earlier) => holds(seen, earlier));
      if (own === undefined) return { succeeded: false, current: seen };
      if (holds(seen, wanted) && own?.ttlSeconds === wanted?.ttlSeconds) return { succeeded: true };
    }
    sent.push(wanted);
    return withLease(wanted?.ttlSeconds, async (lease) => {
      const put = wanted && { ...range, value: btoa(wanted.value), lease, ignore_lease: expected !== undefined };
      const response = await commit({
        compare: [{ ...range, target: "MOD", mod_revision: seen?.mod_revision ?? "0" }],
        success: [put ? { request_put: put } : { request_delete_range: range }],
        failure: [{ request_range: range }],
      });
      if (response.succeeded) return { succeeded: true, revision: response.header.revision };
      // The browser itself repeats a request whose connection closes.
      const current = response.responses?.[0].response_range?.kvs?.[0];
      return { succeeded: holds(current, wanted) && (!lease || current?.lease === lease), current };
    });
  };
}

/**
 * Grants a lease for `write`, and revokes it unless a key has it afterwards.
 * @type {(seconds: number | undefined, write: (lease?: string) => Promise<Result>) => Promise<Result>}
 */
async function withLease(seconds, write) {
  if (!seconds) return write();
  const { ID } = await call("lease/grant", { TTL: seconds }).catch(notAttempted);
  const revokeIfUnused = async () => {
    if (!(await call("lease/timetolive", { ID, keys: true })).keys) await call("lease/revoke", { ID });
  };
  let result;
  try {
    return (result = await write(ID));
  } finally {
    // The user needs the outcome of the write. A lease that cannot be revoked expires.
    if (!result?.succeeded) await revokeIfUnused().catch(() => {});
  }
}

/** @typedef {{title: string, explanation: string, detail?: string}} Damage */

/**
 * Why the programs that read a key may fail on its new value.
 * @param {Bytes | undefined} current Undefined for a new key.
 * @param {Bytes} value
 * @returns {Promise<Damage | null>}
 */
export async function findDamage(current, value) {
  if (value === current) return null;
  const mustBeJson = current === undefined ? /^\s*[[{]/.test(value) : isJsonDocument(current);
  const syntax = mustBeJson && !isEncoded(value) && jsonError(value);
  if (syntax) {
    const explanation = "The new value is not valid JSON, so programs that read this key may fail.";
    return { title: "invalid JSON", explanation, detail: syntax };
  }
  const after = await decode(value);
  if (after.yaml) return null;
  const mustBeObject = isEncoded(value) || isEncoded(current ?? "") || (await decode(current ?? "")).yaml;
  if (!mustBeObject) return null;
  const explanation =
    "The new value is not a Kubernetes object that can be decoded. One such value makes every list of its kind fail.";
  return { title: "a damaged Kubernetes object", explanation, detail: after.error };
}
