// Lists, creates, changes and deletes keyspaces. These views work only in the default keyspace.

import { call, keyspace as selected } from "../api.js";
import { keyspaceBackup } from "../backup.js";
import { action, badge, card, checkboxField, describe, empty, facts, field, fill, h, heading } from "../dom.js";
import { loading, notice, patch, sleep, table } from "../dom.js";
import { configuredSize, count, duration, size } from "../format.js";
import { draftForm, release } from "../leaving.js";
import { cluster } from "../monitor.js";
import { finish, link } from "../navigation.js";
import { keyspaceAddress, NAME_PATTERN } from "../selector.js";
import { settingsForm } from "../settings.js";

/** A listing queries every member, so it is repeated less often than the overview. */
const REFRESH_MS = 3000;

/** @type {Record<string, import("../dom.js").Tone>} The tones of keyspace states and replica roles. */
const TONES = {
  healthy: "good",
  creating: "info",
  restoring: "info",
  moving: "info",
  leader: "info",
  degraded: "warning",
  unavailable: "bad",
  failed: "bad",
  unreachable: "bad",
};

/** @type {(word: string) => HTMLElement} */
const stateBadge = (word) => badge(TONES[word] ?? "plain", word.charAt(0).toUpperCase() + word.slice(1));

/** @type {(name: string, label: string, style?: string) => HTMLElement} */
const openLink = (name, label, style) => h("a", { href: keyspaceAddress(name, "#/keys/"), class: style }, label);

/** @type {(keyspace: Keyspace, figure: string) => string} If no replica responds, a zero would look like no data. */
const ifReported = ({ revision }, figure) => (Number(revision ?? 0) > 0 ? figure : "–");

/** @type {(keyspace: Keyspace) => string} Without a quota of its own, each member's applies. */
const quota = ({ settings }) =>
  Number(settings?.quota_bytes ?? 0) > 0 ? configuredSize(settings?.quota_bytes) : "Default";

/** @type {(view: View) => View} */
export const inDefaultKeyspace = (view) => async (main, argument, signal) => {
  if (!selected) return view(main, argument, signal);
  const change = h("a", { href: keyspaceAddress("", location.hash) }, "Switch to it");
  fill(main, heading("Keyspaces"), empty("Keyspaces are managed from the default keyspace", change));
};

/** @type {(name: string, signal: AbortSignal) => Promise<Keyspace[]>} */
export const loadKeyspaces = async (name, signal) =>
  (await call("quorate/keyspace/list", { name }, { signal, needsLeader: false })).keyspaces;

/** @type {(keyspace: Keyspace) => Keyspace} Keeps the figures, but none of the states that may have changed since. */
function unconfirmed(keyspace) {
  const replicas = keyspace.replicas?.map((replica) => ({ ...replica, role: "unknown" }));
  return { ...keyspace, state: "unknown", problems: [], backups: [], replicas };
}

/**
 * Renders fresh state into `parent` until the user leaves. After a failure the previous figures stay, under the error.
 * @type {(parent: Element, name: string, first: Keyspace[], signal: AbortSignal, render: (all: Keyspace[]) => Node[]) => Promise<void>}
 */
export async function followKeyspaces(parent, name, first, signal, render) {
  let [keyspaces, failure] = [first, ""];
  const show = () => patch(parent, h("div", {}, failure !== "" && notice("bad", failure)), ...render(keyspaces));
  // The states of the backups come from the overview.
  if (!cluster.overview) cluster.updates.addEventListener("update", show, { signal, once: true });
  while (!signal.aborted) {
    show();
    await sleep(REFRESH_MS);
    if (document.hidden) continue;
    try {
      [keyspaces, failure] = [await loadKeyspaces(name, signal), ""];
    } catch (error) {
      [keyspaces, failure] = [keyspaces.map(unconfirmed), describe(error)];
    }
  }
}

export const keyspacesView = inDefaultKeyspace(async (main, _, signal) => {
  const content = h("div", { class: "page" }, loading());
  const trash = link("trash", "", "Trash", "button");
  fill(main, heading("Keyspaces", trash, link("new-keyspace", "", "New keyspace", "button solid")), content);
  await followKeyspaces(content, "", await loadKeyspaces("", signal), signal, (keyspaces) => {
    const list = table({
      Name: "",
      State: "",
      Keys: "number optional",
      Size: "number",
      Quota: "number optional",
      Backup: "",
      Members: "half optional",
      Problems: "half optional",
    });
    for (const keyspace of keyspaces) {
      const { name, state, keys, size_bytes, replicas = [], problems = [] } = keyspace;
      const members = replicas.map(({ member_name }) => member_name ?? "?").join(", ");
      const cells = [
        stateBadge(state),
        ifReported(keyspace, count(keys)),
        ifReported(keyspace, size(size_bytes)),
        quota(keyspace),
        keyspaceBackup(keyspace),
        h("bdi", {}, members),
        problems.join("; ") || "–",
      ];
      list.body.append(list.row(link("keyspace", name), ...cells));
    }
    return [list.element];
  });
});

export const newKeyspaceView = inDefaultKeyspace(async (main) => {
  const [problems, settings] = [h("div"), settingsForm({})];
  const name = h("input", { class: "code", required: true, pattern: NAME_PATTERN, spellcheck: "false" });
  const password = h("input", { type: "password", autocomplete: "new-password" });
  const submit = action(problems, async () => {
    const request = { name: name.value, settings: settings.changes(), root_password: password.value };
    // The reply has the only copy of a generated password, so it is awaited however long it takes.
    const { root_password } = await call("quorate/keyspace/create", request, { timeoutMs: 0 });
    if (!root_password) return finish(problems, "keyspace", request.name, "Created.");
    const secret = passwordCard(request.name, root_password);
    if (main.isConnected) fill(main, heading(`Keyspace ${request.name} created`), secret);
    else fill(problems, secret);
  });
  const form = draftForm(
    submit,
    field("Name", name, "Up to 63 lowercase letters, digits and inner hyphens."),
    settings.element,
    field(
      "Root password",
      password,
      "Enables authentication. If empty, one is generated when the cluster requires it.",
    ),
    problems,
    h(
      "div",
      { class: "actions" },
      link("keyspaces", "", "Cancel", "button"),
      h("button", { class: "solid" }, "Create"),
    ),
  );
  fill(main, heading("New keyspace"), form);
  name.focus();
});

/** @type {(name: string, password: string) => HTMLElement} */
function passwordCard(name, password) {
  const next = link("keyspace", name, "Continue", "button solid");
  const secret = card(
    "Root password",
    h("code", {}, password),
    h("p", {}, `Store it now. It opens keyspace ${name}, and cannot be shown again.`),
    h("div", { class: "actions" }, next),
  );
  secret.dataset.unsaved = "The root password cannot be shown again.";
  next.addEventListener("click", () => release(secret));
  return secret;
}

export const keyspaceView = inDefaultKeyspace(async (main, wanted, signal) => {
  const first = await loadKeyspaces(wanted || "default", signal);
  const [{ name }, content] = [first[0], h("div", { class: "page" })];
  const forms = name === "default" ? [] : [updateForm(first[0]), deleteForm(first[0])];
  fill(main, heading(`Keyspace ${name}`, openLink(name, "Open", "button")), content, ...forms);
  await followKeyspaces(content, name, first, signal, ([keyspace]) => details(keyspace));
});

/** @type {(keyspace: Keyspace) => Node[]} */
function details(keyspace) {
  const { state, keys, size_bytes, disk_bytes, revision, problems = [], replicas = [] } = keyspace;
  const list = table({ Member: "", Role: "", Zone: "", Revision: "number", Address: "code optional" });
  for (const replica of replicas) {
    const name = h("bdi", { class: "name" }, replica.member_name);
    const role = h("span", {}, stateBadge(replica.role), replica.is_leaving && h("small", {}, " leaving"));
    list.body.append(
      list.row(name, role, replica.zone ?? "–", count(replica.revision), replica.client_urls?.join(", ")),
    );
  }
  return [
    facts({
      State: stateBadge(state),
      Keys: ifReported(keyspace, count(keys)),
      Size: ifReported(keyspace, size(size_bytes)),
      "On disk": ifReported(keyspace, size(disk_bytes)),
      Quota: quota(keyspace),
      Revision: ifReported(keyspace, count(revision)),
      Backup: keyspaceBackup(keyspace),
    }),
    h("div", { class: "page" }, ...problems.map((problem) => notice("warning", describe(problem)))),
    list.element,
  ];
}

/** @type {(keyspace: Keyspace) => HTMLElement} */
function updateForm({ name, cluster_id, settings: current = {} }) {
  const [problems, settings] = [h("div"), settingsForm(current)];
  const submit = action(problems, async () => {
    await call("quorate/keyspace/update", { name, cluster_id, settings: settings.changes() });
    finish(problems, "keyspace", name, "Saved.");
  });
  const buttons = h("div", { class: "actions" }, h("button", { class: "solid" }, "Save"));
  return draftForm(submit, h("h2", {}, "Settings"), settings.element, problems, buttons);
}

/** @type {(keyspace: Keyspace) => HTMLElement} */
function deleteForm({ name, cluster_id, settings: { protect } = {} }) {
  const title = "Delete this keyspace";
  if (protect) return card(title, h("p", {}, "It is protected. To delete it, first turn that off in its settings."));
  const purge = h("input", { type: "checkbox" });
  const problems = h("div");
  const typed = h("input", { class: "code", required: true, autocomplete: "off", spellcheck: "false" });
  const submit = action(problems, async () => {
    if (typed.value.trim() !== name) throw new Error("The name does not match. Nothing was deleted.");
    const response = await call("quorate/keyspace/delete", { name, cluster_id, purge: purge.checked });
    const sentences = [
      `Deleted ${name}.`,
      response.kept_seconds
        ? `The trash keeps it for ${duration(Number(response.kept_seconds))}, unless its disk space is needed.`
        : "Its data is erased.",
      response.is_backup_behind && "Its backup may lack the last writes.",
    ];
    finish(problems, "keyspaces", "", sentences.filter(Boolean).join(" "));
  });
  return h(
    "form",
    { class: "card", submit },
    h("h2", {}, title),
    h(
      "p",
      {},
      "Its clients lose access at once. Its keys, leases and users go to the trash, and you can undelete it until it expires.",
    ),
    field("Type its name to confirm", typed),
    checkboxField("Erase it at once, so that it cannot be undeleted", purge),
    problems,
    h("div", { class: "actions" }, h("button", { class: "danger" }, "Delete keyspace")),
  );
}
