// The continuous backup: its state, each member's part in it, and the keyspaces that it covers.

import { isDenied, keyspace as selected } from "../api.js";
import { ago, keyspaceBackup, selectedBackup } from "../backup.js";
import { fromText, shellQuote } from "../bytes.js";
import { badge, card, describe, empty, facts, fill, h, heading, patch, table } from "../dom.js";
import { count, dateTime, size, timeZone } from "../format.js";
import { cluster, nameOf } from "../monitor.js";
import { link } from "../navigation.js";
import { connection, findingItem } from "./cluster.js";
import { followKeyspaces, loadKeyspaces } from "./keyspaces.js";

/** @type {View} */
export async function backupView(main, _, signal) {
  const [own, all, help] = [h("div", { class: "page" }), h("div", { class: "page" }), h("div", { class: "page" })];
  fill(main, heading("Backup"), own, all, help);
  const render = () => {
    patch(own, h("div", {}, connection()), ...sections());
    patch(help, commands(archiveUrl()));
  };
  cluster.updates.addEventListener("update", render, { signal });
  render();
  if (selected) return;
  try {
    await followKeyspaces(all, "", await loadKeyspaces("", signal), signal, (it) => [keyspaces(it)]);
  } catch (error) {
    // Only root may list the keyspaces.
    if (!isDenied(error)) throw error;
  }
}

function sections() {
  const { overview } = cluster;
  if (!overview) return [];
  const { status, isOn, active } = selectedBackup(overview);
  const findings = (overview.findings ?? []).filter(({ check }) => check === "backup").map(findingItem);
  const problems = findings.length > 0 && card("Health check", h("ul", { class: "items" }, ...findings));
  if (!isOn) {
    const advice = selected
      ? ["Set its backup URL under Keyspaces, or start every member with ", h("code", {}, "--backup-url"), "."]
      : ["Start every member with ", h("code", {}, "--backup-url"), " to archive each write to an object store."];
    return [empty(`${selected ? `Keyspace ${selected}` : "The cluster"} has no backup`, ...advice), problems];
  }
  return [
    facts({
      State: status,
      "Last caught up": ago(active?.last_success),
      "Last base snapshot": ago(active?.last_base),
      "Last gap": active?.last_gap ? ago(active.last_gap) : "None",
    }),
    archive(active),
    problems,
    members(overview),
  ];
}

/** @type {() => string | undefined} Members report it only to the cluster's administrator. */
function archiveUrl() {
  const reports = cluster.overview?.members.flatMap(({ report }) => report?.backup ?? []) ?? [];
  return (reports.find(({ is_active }) => is_active) ?? reports.at(0))?.location;
}

/** @type {(active: BackupReport | undefined) => HTMLElement} */
function archive(active) {
  const url = archiveUrl();
  const start = Number(active?.restorable_since ?? 0);
  const end = Number(active?.last_success ?? 0);
  const remark = active?.is_error_in_history ? "Some of its objects are damaged." : "Earlier points may exist too.";
  const period = [
    `${dateTime(start * 1000)} to ${dateTime(end * 1000)}`,
    h("small", {}, `In ${timeZone()}. ${remark}`),
  ];
  const element = facts({
    Location: url ? h("code", {}, url) : h("span", { class: "muted" }, "Shown to the default keyspace's root"),
    Restorable: start > 0 && start <= end ? h("span", {}, ...period) : "Not known",
  });
  element.classList.add("long");
  return element;
}

/** @type {(overview: Overview) => HTMLElement} */
function members(overview) {
  const list = table({
    Member: "",
    Role: "",
    "Uploaded since start": "number",
    Failures: "number optional",
    Gaps: "number optional",
    Error: "wide",
  });
  for (const member of overview.members) {
    const backup = member.report?.backup;
    let role = backup?.is_active ? badge("info", "Uploading") : badge("plain", "Standby");
    if (cluster.isStale) role = badge("plain", "Unknown");
    else if (!member.is_up) role = badge("bad", "Down");
    // A named keyspace's backup exists only on its leader.
    else if (!backup && !selected) role = badge("warning", "No backup URL");
    const figures = [size(backup?.uploaded_bytes), count(backup?.failures), count(backup?.gaps)];
    const name = h("bdi", { class: "name" }, nameOf(member));
    const error = backup?.error ? describe(backup.error) : "–";
    list.body.append(list.row(name, role, ...figures.map((figure) => (backup ? figure : "–")), error));
  }
  return list.element;
}

/** @type {(all: Keyspace[]) => HTMLElement} */
function keyspaces(all) {
  const list = table({ Keyspace: "", Backup: "", Destination: "half optional", Error: "half" });
  for (const keyspace of all) {
    const { name, settings, backups = [] } = keyspace;
    const url = settings?.backup_url;
    const isInClusterArchive = backups.length > (url ? 1 : 0);
    const destinations = [isInClusterArchive && "The cluster's archive", url].filter(Boolean).join(" and ");
    const errors = backups.flatMap(({ error }) => (error ? describe(error) : [])).join(" ");
    const destination = h("span", { class: "anywhere" }, destinations || "–");
    list.body.append(list.row(link("keyspace", name), keyspaceBackup(keyspace), destination, errors || "–"));
  }
  return list.element;
}

/** @type {(location: string | undefined) => HTMLElement} */
function commands(location) {
  const url = location ? shellQuote(fromText(location)) : "URL";
  const lines = [
    `quorate backup list ${url}     # the times and revisions that can be restored`,
    `quorate backup verify ${url}   # checks the archive`,
    `quorate keyspace restore NEW ${url} --from-keyspace NAME`,
  ];
  return card(
    "Check and restore",
    h("p", { class: "muted" }, "These commands read the archive itself, so they need the store's credentials."),
    h("pre", { class: "value", tabindex: "0" }, lines.join("\n")),
  );
}
