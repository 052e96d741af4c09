// Converts between keys or values, which are arbitrary bytes, and text.

/** Characters that are invisible or change the direction of the text around them. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/** A backslash that looks like an escape, a multi-byte UTF-8 sequence, or any other byte outside printable ASCII. */
const SPECIAL =
  /\\(?=x[0-9a-fA-F]{2})|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g;

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @type {(base64: string | undefined) => Bytes} */
export const fromWire = (base64) => atob(base64 ?? "");

/** @type {(byte: string) => string} */
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** @type {(text: string) => Bytes} */
export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/**
 * Returns null unless the bytes are UTF-8.
 * @param {Bytes} bytes
 * @returns {string | null}
 */
function decode(bytes) {
  try {
    return decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/**
 * Returns null unless the bytes are UTF-8 without control characters other than tabs and line endings.
 * @param {Bytes} bytes
 * @returns {string | null}
 */
export function toText(bytes) {
  const text = decode(bytes);
  return text === null || /[^\P{Cc}\t\n\r]/u.test(text) ? null : text;
}

/**
 * One line of visible text, with `\xNN` for other bytes. `unescape` reverses it.
 * @param {Bytes} bytes
 * @returns {string}
 */
export function escape(bytes) {
  return bytes.replace(SPECIAL, (match) => {
    const text = match.length > 1 ? decode(match) : null;
    return text !== null && !INVISIBLE.test(text) ? text : Array.from(match, (byte) => `\\x${hex(byte)}`).join("");
  });
}

/** @type {(text: string) => Bytes} */
export const unescape = (text) =>
  fromText(text).replace(/\\x([0-9a-fA-F]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

/** @type {(bytes: Bytes, length?: number) => string} */
export function preview(bytes, length = 200) {
  if (bytes.length <= length) return escape(bytes);
  // The rest of a UTF-8 character stays with its start.
  const rest = /^[\x80-\xbf]{0,3}/.exec(bytes.slice(length, length + 3))?.[0] ?? "";
  return escape(bytes.slice(0, length) + rest) + (bytes.length > length + rest.length ? "…" : "");
}

/** @type {(bytes: Bytes) => string} */
export const toHex = (bytes) => Array.from(bytes, hex).join(" ");

/**
 * @param {string} text
 * @returns {Bytes}
 */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 === 1 || /[^0-9a-f]/i.test(digits)) {
    throw new Error("The value is not valid hex. Enter two digits (0-9, a-f) for each byte.");
  }
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** @type {(bytes: Bytes) => string} */
export const toUrl = (bytes) => bytes.replace(/[^\w./~-]/g, (byte) => `%${hex(byte)}`);

/** @type {(text: string) => Bytes} */
export const fromUrl = (text) =>
  fromText(text).replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

/**
 * The request fields that select all keys with a prefix.
 * @param {Bytes} prefix
 * @returns {{key: string, range_end: string}}
 */
export function prefixRange(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  const end = stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : "\0";
  return { key: btoa(prefix || "\0"), range_end: btoa(end) };
}

/** @type {(key: Bytes) => Bytes} */
export const parentOf = (key) => key.slice(0, key.slice(0, -1).lastIndexOf("/") + 1);

/** @type {(bytes: Bytes) => string} One word of a shell command. Bytes other than printable ASCII need `$'...'`. */
export function shellQuote(bytes) {
  if (/^[\w./:-]+$/.test(bytes)) return bytes;
  if (/^[ -~]*$/.test(bytes)) return `'${bytes.replaceAll("'", "'\\''")}'`;
  return `$'${bytes.replace(/[^\w./:-]/g, (byte) => `\\x${hex(byte)}`)}'`;
}
