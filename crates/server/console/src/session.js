// What the browser remembers of a login: the user's token for each keyspace, and the session with `quorate ui`.
//
// A user's tokens belong to one tab. The token of `quorate ui` is in the local storage, which belongs to one port. A
// browser would send a cookie to every local port.

const HEADER = "quorate-ui-token";
const STORAGE_KEY = "quorate-ui";

/** The time of the latest sign-out. A tab has missed one if its own copy differs from that in the local storage. */
const SIGN_OUT = "sign-out";

/** @type {(kind: "user" | "token", keyspace: string) => string} Each keyspace has its own users. */
const entry = (kind, keyspace) => (keyspace ? `${kind}@${keyspace}` : kind);

/** @type {(keyspace: string) => string | null} */
export const storedUser = (keyspace) => sessionStorage.getItem(entry("user", keyspace));

/** @type {(keyspace: string) => string | null} */
export const storedToken = (keyspace) => (hasMissedSignOut() ? null : sessionStorage.getItem(entry("token", keyspace)));

/** @type {(keyspace: string, user: string, token: string) => void} */
export function storeLogin(keyspace, user, token) {
  sessionStorage.setItem(entry("user", keyspace), user);
  sessionStorage.setItem(entry("token", keyspace), token);
}

const latestSignOut = () => localStorage.getItem(SIGN_OUT) ?? "";

/** @type {() => boolean} */
export const hasMissedSignOut = () => sessionStorage.getItem(SIGN_OUT) !== latestSignOut();

/** Makes every tab miss a sign-out, including this one and those that are asleep. */
export const announceSignOut = () => localStorage.setItem(SIGN_OUT, String(Date.now()));

/** @type {() => {keyspace: string, token: string}[]} Forgets this tab's logins, and returns their tokens. */
export function dropLogins() {
  const tokens = Object.entries(sessionStorage).flatMap(([name, token]) => {
    const [kind, keyspace = ""] = name.split("@");
    return kind === "token" ? { keyspace, token } : [];
  });
  sessionStorage.clear();
  sessionStorage.setItem(SIGN_OUT, latestSignOut());
  return tokens;
}

/** @type {() => {token: string, keyspace: string, user: string | null} | null} */
export const proxySession = () => JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "null");

/** @type {() => Record<string, string>} The headers that admit a request to `quorate ui`. */
export function proxyHeaders() {
  const session = proxySession();
  return session ? { [HEADER]: session.token } : {};
}

/** @type {() => string | undefined} The single-use code of a link that `quorate ui` has printed. */
export const linkCode = () => /^#code=(\w+)$/.exec(location.hash)?.[1];

/** Exchanges the link's code for the token. If that fails, the first call reports that the page is not signed in. */
export async function openSession() {
  if (sessionStorage.getItem(SIGN_OUT) === null) sessionStorage.setItem(SIGN_OUT, latestSignOut());
  const code = linkCode();
  if (!code) return;
  history.replaceState(null, "", "#/cluster/");
  const response = await fetch("session", { method: "POST", headers: { [HEADER]: code } }).catch(() => null);
  if (response?.ok) localStorage.setItem(STORAGE_KEY, await response.text());
}

/** Gives up the user and the certificate of `quorate ui`, or the whole session if the command does not confirm that. */
export async function dropProxyCredentials() {
  const session = proxySession();
  if (!session) return;
  const response = await fetch("sign-out", { method: "POST", headers: proxyHeaders() }).catch(() => null);
  if (response?.ok) localStorage.setItem(STORAGE_KEY, JSON.stringify({ ...session, user: null }));
  else localStorage.removeItem(STORAGE_KEY);
}
