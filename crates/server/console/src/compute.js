// Asks the program that serves the page to work on values that the page has already read.

import { proxyHeaders } from "./session.js";

const TIMEOUT_MS = 30_000;

/** @type {Promise<unknown>} Requests run one at a time, so that they leave the browser's connections to other calls. */
let queue = Promise.resolve();

/**
 * @param {"decode" | "diff"} route
 * @param {Bytes} input
 * @param {() => boolean} isWanted Called when it is this request's turn.
 * @returns {Promise<unknown>} The response, or null if it is no longer wanted.
 */
export function compute(route, input, isWanted = () => true) {
  const result = queue.then(() => (isWanted() ? request(route, input) : null));
  queue = result.catch(() => {});
  return result;
}

/** @type {(route: string, input: Bytes) => Promise<unknown>} */
async function request(route, input) {
  const body = Uint8Array.from(input, (byte) => byte.charCodeAt(0));
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(route, { method: "POST", headers: proxyHeaders(), body, signal });
  if (!response.ok) throw new Error((await response.text()).trim());
  return response.json();
}
