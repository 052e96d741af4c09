// Calls the JSON gateway of the member or the `quorate ui` that served the page, with the user's own token.

import { proxyHeaders, proxySession, storedToken, storedUser, storeLogin } from "./session.js";

const TIMEOUT_MS = 30_000;

/** The keyspace that every call goes to, from the page's address. Empty for the default one. */
export const keyspace = (new URLSearchParams(location.search).get("keyspace") ?? "").replace(/^default$/, "");

/** gRPC status codes. */
const PERMISSION_DENIED = 7;
const UNAVAILABLE = 14;
/** From InvalidArgument to OutOfRange, but neither ResourceExhausted nor Aborted, which may follow a write. */
const REFUSALS = [3, 5, 6, PERMISSION_DENIED, 9, 11];

/** The errors after which signing in again helps. None of them has changed anything. */
const NEEDS_LOGIN = /invalid auth token|user name is empty|revision of auth store is old|^CommonName of client/;

/** @type {[RegExp, string][]} Rewords the errors that were written for programs. */
const WORDING = [
  [/^(rpc error: .*desc = )?(etcdserver|quorate): /, ""],
  [/^json: cannot unmarshal number (\S+) into Go value.*/s, "$1 is out of range, or not a whole number"],
  [/^json: cannot unmarshal .*/s, "a field has a value of the wrong kind"],
  [/^((?:https?|unixs?):\/\/\S+): (.*)/s, "cannot reach the member at $1: $2"],
];

class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} code The gRPC status code, or 0 if there is none.
   */
  constructor(message, code = 0) {
    super(WORDING.reduce((text, [pattern, wording]) => text.replace(pattern, wording), message).trim());
    this.code = code;
  }
}

/** @type {(error: unknown) => boolean} */
export const isDenied = (error) =>
  error instanceof ApiError && (error.code === PERMISSION_DENIED || error.message === "permission denied");

/** @type {(error: unknown) => boolean} Whether a member has received the call, and has certainly not applied it. */
export const isRefusal = (error) =>
  error instanceof ApiError &&
  (REFUSALS.includes(error.code) || /space exceeded|too many requests/.test(error.message));

export const hooks = {
  /** @type {(isOptional: boolean) => Promise<void>} Shows the sign-in form, and resolves when it has closed. */
  login: async () => {},
  /** Reports that a read bypassed the leader. */
  staleRead: () => {},
};

/** @type {() => string | null} The user who has signed in on this page. */
export const currentUser = () => storedUser(keyspace);

/** @type {() => string | null} The user that calls run as. Null for none, and for the name in a certificate. */
export function effectiveUser() {
  const session = proxySession();
  return currentUser() ?? (session?.keyspace === keyspace ? session.user : null);
}

/** @type {(name: string, password: string) => Promise<void>} */
export async function signIn(name, password) {
  const { token } = await (await post("auth/authenticate", { name, password }, { needsLeader: true })).json();
  storeLogin(keyspace, name, token);
}

/** @type {(keyspace: string, token: string) => Promise<boolean>} Whether the token has stopped working. */
export async function revokeToken(keyspace, token) {
  try {
    const response = await post("quorate/sign-out", {}, { login: { keyspace, token } });
    return Boolean((await response.json()).is_revoked);
  } catch (error) {
    return error instanceof ApiError && /invalid auth token|not enabled|does not exist/.test(error.message);
  }
}

/** @type {Promise<void> | null} The open sign-in form, which all the calls that need a token wait for. */
let pendingLogin = null;

/** Aborted while that form is open, so that the page behind it receives nothing. */
let watches = new AbortController();

/** @type {(isOptional?: boolean) => Promise<void>} */
export function askForLogin(isOptional = false) {
  watches.abort(new Error("waiting for a sign-in"));
  return (pendingLogin ??= hooks.login(isOptional).then(() => {
    [pendingLogin, watches] = [null, new AbortController()];
  }));
}

/** @typedef {{signal?: AbortSignal, needsLeader?: boolean, timeoutMs?: number, onLogin?: () => void}} Options */

/**
 * @param {string} path
 * @param {object} request
 * @param {Options & {login?: {keyspace: string, token: string | null}}} options `timeoutMs` is 0 for no limit.
 * @returns {Promise<Response>}
 */
async function post(path, request, { signal, needsLeader = false, timeoutMs = TIMEOUT_MS, login }) {
  login ??= { keyspace, token: path === "auth/authenticate" ? null : storedToken(keyspace) };
  const headers = new Headers({ "content-type": "application/json", ...proxyHeaders() });
  if (login.token) headers.set("authorization", login.token);
  if (login.keyspace) headers.set("quorate-keyspace", encodeURIComponent(login.keyspace));
  // Fail at once instead of waiting for an election.
  if (needsLeader) headers.set("grpc-metadata-hasleader", "true");
  const signals = [...(signal ? [signal] : []), ...(timeoutMs ? [AbortSignal.timeout(timeoutMs)] : [])];
  const init = { method: "POST", headers, body: JSON.stringify(request), signal: AbortSignal.any(signals) };
  const response = await fetch(`../v3/${path}`, init).catch(() => {
    signal?.throwIfAborted();
    throw new ApiError(proxySession() ? "the `quorate ui` command does not respond" : "this member does not respond");
  });
  if (response.ok) return response;
  const text = await response.text();
  const failure = response.headers.get("content-type") === "application/json" ? JSON.parse(text) : { message: text };
  throw new ApiError(failure.message ?? failure.error.message, failure.code ?? failure.error?.code);
}

/**
 * Repeats `attempt` after each sign-in that it needs, so an expired token loses no edit.
 * @template T
 * @param {() => Promise<T>} attempt
 * @param {() => void} [onLogin] Called before each wait for a sign-in.
 * @returns {Promise<T>}
 */
async function withLogin(attempt, onLogin) {
  for (;;) {
    const token = storedToken(keyspace);
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof ApiError && NEEDS_LOGIN.test(error.message))) throw error;
      if (token !== storedToken(keyspace)) continue;
      onLogin?.();
      await askForLogin();
    }
  }
}

/** @type {<P extends keyof Responses>(path: P, request: object, options?: Options) => Promise<Responses[P]>} */
export const call = (path, request, options = {}) =>
  withLogin(async () => {
    const response = await (await post(path, request, { needsLeader: true, ...options })).json();
    options.signal?.throwIfAborted();
    return response;
  }, options.onLogin);

/**
 * Lists the keyspaces with the default keyspace's token. Returns none if that fails, and never asks for a sign-in.
 * @returns {Promise<string[]>}
 */
export async function keyspaceNames() {
  const token = storedToken("");
  const headers = { "content-type": "application/json", ...proxyHeaders(), ...(token && { authorization: token }) };
  const init = { method: "POST", headers, body: "{}", signal: AbortSignal.timeout(TIMEOUT_MS) };
  /** @type {{keyspaces?: Keyspace[]}} */
  const { keyspaces = [] } = await fetch("../v3/quorate/keyspace/list", init)
    .then((response) => response.json())
    .catch(() => ({}));
  return keyspaces.map(({ name }) => name);
}

/**
 * A linearizable read that falls back to this member's own state if the cluster cannot confirm it.
 * @template {keyof Responses} P
 * @param {P} path
 * @param {object} request
 * @param {AbortSignal} signal
 * @returns {Promise<Responses[P]>}
 */
export async function read(path, request, signal) {
  try {
    return await call(path, request, { signal });
  } catch (error) {
    if (!(error instanceof ApiError && (error.code === UNAVAILABLE || /for learner/.test(error.message)))) throw error;
    const response = await call(path, { ...request, serializable: true }, { signal, needsLeader: false });
    hooks.staleRead();
    return response;
  }
}

/**
 * Passes each response of a watch to `receive`. Never resolves: it rejects when the stream ends or is aborted.
 * @param {object} create
 * @param {AbortSignal} signal
 * @param {(response: WatchResponse) => void} receive
 * @returns {Promise<never>}
 */
export function watch(create, signal, receive) {
  return withLogin(async () => {
    await pendingLogin;
    const options = { signal: AbortSignal.any([signal, watches.signal]), needsLeader: true, timeoutMs: 0 };
    const response = await post("watch", { create_request: create }, options);
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    try {
      let partial = "";
      for (let chunk; (chunk = (await reader?.read())?.value) !== undefined;) {
        const lines = chunk.split("\n");
        lines[0] = partial + lines[0];
        partial = lines.pop() ?? "";
        for (const { result, error } of lines.map((line) => JSON.parse(line))) {
          if (error) throw new ApiError(error.message, error.code);
          receive(result);
          if (result.canceled) throw new ApiError(result.cancel_reason ?? "the watch was canceled");
        }
      }
      throw new ApiError("the watch has ended");
    } finally {
      reader?.cancel().catch(() => {});
    }
  });
}
