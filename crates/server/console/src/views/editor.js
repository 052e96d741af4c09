// Creates or edits a key. A save is a compare-and-swap, so it never overwrites a change that the user has not seen.

import { call, read } from "../api.js";
import { escape, fromHex, fromText, fromWire, toHex, toText, unescape } from "../bytes.js";
import { diffViewer } from "../diff.js";
import { action, confirm, describe, empty, field, fill, h, heading, loading, notice } from "../dom.js";
import { count } from "../format.js";
import { isEncoded } from "../kubernetes.js";
import { draftForm } from "../leaving.js";
import { breadcrumbs, finish, link } from "../navigation.js";
import { compactJson, formatSwitch, indentJson, isJsonDocument, jsonError } from "../value.js";
import { findDamage, keyWriter } from "../write.js";

const [ROWS_MIN, ROWS_MAX] = [10, 22];

/** The time to live that is offered for a key whose lease ended before it could be read. */
const UNKNOWN_TTL_SECONDS = "60";

/** @type {(value: Bytes) => string} */
const lineEnd = (value) => (value.includes("\r\n") ? "\r\n" : "\n");

/**
 * A text area turns every line end into LF, so a value that mixes them can be edited only as hex.
 * @type {(value: Bytes) => string | null}
 */
function editableText(value) {
  const lines = value.split(lineEnd(value));
  return lines.some((line) => /[\r\n]/.test(line)) ? null : toText(lines.join("\n"));
}

/** @type {(value: Bytes) => string} JSON on several lines keeps its author's formatting. */
function initialFormat(value) {
  if (editableText(value) === null) return "Hex";
  return isJsonDocument(value) && !value.trimEnd().includes("\n") ? "JSON" : "Text";
}

/** @type {(initial: Bytes, problems: Element) => {element: HTMLElement, input: HTMLElement, value: () => Bytes}} */
function valueInput(initial, problems) {
  const input = h("textarea", { class: "code", spellcheck: "false" });
  const hint = h("small", {}, "Indented for editing, and saved on one line. Choose Text to control the whitespace.");
  let shown = { format: "", bytes: "", text: "" };
  const value = () => {
    if (input.value === shown.text) return shown.bytes;
    if (shown.format === "Hex") return fromHex(input.value);
    const typed = fromText(input.value).replaceAll("\n", lineEnd(shown.bytes));
    if (shown.format === "Text" || jsonError(typed) !== null) return typed;
    return fromText(compactJson(input.value)) + (shown.bytes.endsWith("\n") ? lineEnd(shown.bytes) : "");
  };
  /** @type {(bytes: Bytes, format: string) => void} */
  const show = (bytes, format) => {
    const plain = format === "Hex" ? toHex(bytes) : editableText(bytes);
    if (plain === null) throw new Error("This value has bytes that cannot be edited as text.");
    const text = format === "JSON" && plain !== "" ? indentJson(plain) : plain;
    if (text === null) throw new Error(`This value is not JSON. ${jsonError(bytes)}`);
    shown = { format, bytes, text };
    input.value = text;
    input.rows = Math.min(Math.max(text.split("\n").length + 1, ROWS_MIN), ROWS_MAX);
    hint.hidden = format !== "JSON";
  };
  show(initial, initialFormat(initial));
  const select = (/** @type {string} */ format) => {
    try {
      show(value(), format);
      fill(problems);
      return true;
    } catch (error) {
      fill(problems, notice("bad", describe(error)));
      return false;
    }
  };
  const switcher = formatSwitch({ Text: true, JSON: true, Hex: true }, shown.format, select);
  return { element: h("div", { class: "editor" }, switcher, field("Value", input), hint), input, value };
}

/** @type {(seconds?: string) => HTMLInputElement} */
const ttlInput = (seconds) => h("input", { type: "number", min: "1", step: "1", value: seconds });

/** @type {(input: HTMLInputElement) => HTMLElement} */
const ttlField = (input) => field("Time to live in seconds", input, "Leave it empty to keep the key.");

/** @type {(current: Bytes | undefined, value: Bytes) => Promise<boolean>} Asks before a value that may not decode. */
async function confirmValue(current, value) {
  const damage = await findDamage(current, value);
  if (damage) {
    const { title, explanation, detail } = damage;
    return confirm(`Save ${title}?`, "Save anyway", explanation, detail && h("code", {}, detail));
  }
  if (!value.startsWith("k8s:enc:") || !current?.startsWith("k8s:enc:") || value === current) return true;
  return confirm("Save changed ciphertext?", "Save anyway", "The API server cannot decrypt a value that was edited.");
}

/** @type {View} */
export async function newView(main, prefix) {
  const problems = h("div");
  const name = h("input", { class: "code", required: true, spellcheck: "false", value: escape(prefix) });
  const ttl = ttlInput();
  const { element, input, value } = valueInput("", problems);
  let writer = { key: "", write: keyWriter("") };
  const submit = action(problems, async () => {
    const [key, wanted] = [unescape(name.value), { value: value(), ttlSeconds: Number(ttl.value) }];
    if (!(await confirmValue(undefined, wanted.value))) return input.focus();
    if (writer.key !== key) writer = { key, write: keyWriter(key) };
    if ((await writer.write(undefined, wanted)).succeeded) return finish(problems, "key", key, "Created.");
    fill(problems, notice("bad", h("span", {}, "This key already exists. ", link("key", key, "Open it", ""))));
  });
  const form = draftForm(
    submit,
    field("Key", name, "Write \\xNN for a byte that you cannot type."),
    element,
    ttlField(ttl),
    problems,
    h("div", { class: "actions" }, link("keys", prefix, "Cancel", "button"), h("button", { class: "solid" }, "Create")),
  );
  fill(main, heading("New key"), form);
  name.focus();
  name.setSelectionRange(name.value.length, name.value.length);
}

/** @type {(kv: KeyValue) => Promise<string | undefined>} The seconds that the key's lease was granted for. */
async function grantedTtl({ lease }) {
  if (!lease) return undefined;
  const status = await call("lease/timetolive", { ID: lease }).catch(() => null);
  return status?.grantedTTL ?? UNKNOWN_TTL_SECONDS;
}

/** @type {View} */
export async function editView(main, key, signal) {
  const top = [heading("Edit key"), breadcrumbs("keys", key)];
  fill(main, ...top, loading());
  const { header, kvs } = await read("kv/range", { key: btoa(key) }, signal);
  if (!kvs) return fill(main, ...top, empty("This key does not exist", link("new", key, "Create it", "")));
  const [problems, write] = [h("div"), keyWriter(key, header.cluster_id)];
  const { element, input, value } = valueInput(fromWire(kvs[0].value), problems);
  // The last version that the user has seen. Its TTL is read at once, because an expired lease has none.
  let seen = { kv: kvs[0], ttl: await grantedTtl(kvs[0]) };

  /** @type {(expected: KeyValue | undefined, ttl?: HTMLInputElement) => (event: Event) => Promise<void>} */
  const save = (expected, ttl) =>
    action(problems, async () => {
      const wanted = { value: value(), ttlSeconds: Number(ttl?.value ?? 0) };
      if (!(await confirmValue(fromWire(seen.kv.value), wanted.value))) return input.focus();
      const { succeeded, current } = await write(expected, wanted);
      if (succeeded) return finish(problems, "key", key, "Saved.");
      if (current) seen = { kv: current, ttl: await grantedTtl(current) };
      const box = conflict(current);
      fill(problems, box);
      box.focus();
    });
  const discard = () => finish(problems, "edit", key, "Discarded your edit.");
  /** @type {(current: KeyValue | undefined) => HTMLElement} */
  const conflict = (current) => {
    const ttl = !current && seen.ttl ? ttlInput(seen.ttl) : undefined;
    let what = ttl ? "expired or was deleted" : "was deleted";
    if (current) what = `changed at revision ${count(current.mod_revision)}`;
    const verb = current ? "Overwrite" : "Create it again";
    return h(
      "div",
      { class: "conflict", role: "alert", tabindex: "-1" },
      h("h2", {}, "Conflict: nothing was saved"),
      h("p", {}, `The key ${what} while you were editing. Saving your value would make this change:`),
      diffViewer(fromWire(current?.value), value()),
      ttl && ttlField(ttl),
      h(
        "div",
        { class: "actions" },
        h("button", { type: "button", click: discard }, "Discard my edit"),
        h("button", { type: "button", class: "danger", click: save(current, ttl) }, verb),
      ),
    );
  };
  const buttons = h(
    "div",
    { class: "actions" },
    link("key", key, "Cancel", "button"),
    h("button", { class: "solid" }, "Save"),
  );
  const advice =
    isEncoded(fromWire(kvs[0].value)) &&
    notice("info", "Kubernetes stores this object in a binary format. It is safer to change it with kubectl.");
  fill(main, ...top, advice, draftForm(save(kvs[0]), element, problems, buttons));
  input.focus();
}
