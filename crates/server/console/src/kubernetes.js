// Decodes the values of a Kubernetes API server. The program that serves the page does the work, with the decoder of
// `quorate get --decode`.

import { compute } from "./compute.js";

/** The decoder's limit. */
const VALUE_BYTES_MAX = 4 * 2 ** 20;

/** @typedef {{summary?: string, yaml?: string, error?: string}} Decoded Empty for any other kind of value. */

/** @type {(value: Bytes) => boolean} Whether the value is protobuf, CBOR or encrypted, and so unreadable as it is. */
export const isEncoded = (value) => ["k8s\0", "k8s:enc:", "\xd9\xd9\xf7"].some((magic) => value.startsWith(magic));

/** @type {(value: Bytes) => boolean} */
export const mayBeObject = (value) => isEncoded(value) || (value.startsWith("{") && value.includes('"apiVersion"'));

/**
 * Never rejects.
 * @param {Bytes} value
 * @param {() => boolean} isWanted Called when it is this value's turn.
 * @returns {Promise<Decoded>}
 */
export async function decode(value, isWanted = () => true) {
  if (!mayBeObject(value)) return {};
  if (value.length > VALUE_BYTES_MAX) return isEncoded(value) ? { error: "it is larger than 4 MiB" } : {};
  const result = await compute("decode", value, isWanted).catch((error) => ({ error: error.message }));
  return result ?? {};
}

/** The top-level `metadata` up to its `managedFields`, and the items of that list, as the decoder indents them. */
const MANAGED_FIELDS = /^(metadata:\n(?: {2}.*\n|\n)*? {2}managedFields:)(?:\n {2}[- ] .*)+/m;

/** @type {(yaml: string) => string} Hides the API server's bookkeeping, which changes with most writes. */
export const foldManagedFields = (yaml) => yaml.replace(MANAGED_FIELDS, "$1 …");
