// Starts the console: the header, and the view that the address names.

import { askForLogin, currentUser, effectiveUser, hooks, keyspace } from "./api.js";
import { fromUrl } from "./bytes.js";
import { badge, empty, failure, fill, h, loading, markOutageEnded, notice, patch } from "./dom.js";
import { hexId } from "./format.js";
import { followAddress, restart } from "./leaving.js";
import { cluster, monitor } from "./monitor.js";
import { flash } from "./navigation.js";
import { keyspaceSelector } from "./selector.js";
import { linkCode, openSession, proxySession } from "./session.js";
import { backupView } from "./views/backup.js";
import { changesView } from "./views/changes.js";
import { clusterView } from "./views/cluster.js";
import { editView, newView } from "./views/editor.js";
import { historyView } from "./views/history.js";
import { keyView } from "./views/key.js";
import { keysView } from "./views/keys.js";
import { keyspacesView, keyspaceView, newKeyspaceView } from "./views/keyspaces.js";
import { leasesView } from "./views/leases.js";
import { loadView } from "./views/load.js";
import { followSignOut, showLogin, signOut } from "./views/login.js";
import { revertViews } from "./views/revert.js";
import { searchView } from "./views/search.js";
import { trashView } from "./views/trash.js";
import { usageView } from "./views/usage.js";

/** @type {Map<string, [view: View, section: string]>} */
const VIEWS = new Map([
  ["cluster", [clusterView, "Cluster"]],
  ["keys", [keysView, "Keys"]],
  ["key", [keyView, "Keys"]],
  ["search", [searchView, "Keys"]],
  ["new", [newView, "Keys"]],
  ["edit", [editView, "Keys"]],
  ["history", [historyView, "History"]],
  ["changes", [changesView, "History"]],
  ["leases", [leasesView, "Leases"]],
  ["usage", [usageView, "Usage"]],
  ["load", [loadView, "Load"]],
  ["backup", [backupView, "Backup"]],
  ["keyspaces", [keyspacesView, "Keyspaces"]],
  ["keyspace", [keyspaceView, "Keyspaces"]],
  ["trash", [trashView, "Keyspaces"]],
  ["new-keyspace", [newKeyspaceView, "Keyspaces"]],
]);
for (const [name, view] of revertViews) VIEWS.set(name, [view, "History"]);

/** @type {(selector: string) => HTMLElement} */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, notices] = [find("main"), find("#notices")];

let current = new AbortController();

async function showView() {
  current.abort();
  const { signal } = (current = new AbortController());
  const [, name = "cluster", argument = ""] = /^#\/([^/]+)\/?(.*)$/s.exec(location.hash) ?? [];
  const [view, section] = VIEWS.get(name) ?? [null, "Not found"];
  document.title = [section, keyspace, "Quorate"].filter(Boolean).join(" · ");
  for (const link of document.querySelectorAll("header nav a")) {
    link.ariaCurrent = link.textContent === section ? "page" : null;
  }
  document.querySelector("dialog")?.close();
  fill(notices, flash.message !== "" && notice("good", h("span", {}, flash.message), flash.action));
  flash.message = "";
  // Each view gets its own element, so one that is still loading cannot draw over the next.
  const page = h("div", { class: "page" }, loading());
  fill(main, page);
  try {
    if (view) await view(page, fromUrl(argument), signal);
    else fill(page, empty("Page not found", h("a", { href: "#/cluster/" }, "Go to the cluster overview")));
  } catch (error) {
    page.querySelectorAll(".loading").forEach((node) => node.remove());
    page.append(failure(error, h("button", { click: showView }, "Try again")));
  }
}

function showStatus() {
  const { overview, error } = cluster;
  let status = badge("good", "Healthy");
  if (cluster.isDisconnected) status = badge("bad", "Disconnected");
  else if (/^Keyspace .* does not exist/.test(error)) status = badge("bad", "No such keyspace");
  else if (cluster.isStale) status = badge("plain", "Unknown");
  else if (!overview?.has_quorum) status = badge("bad", "No quorum");
  else if (overview.severity === "CRITICAL") status = badge("bad", "Critical");
  else if (overview.severity === "WARNING") status = badge("warning", "Warning");
  patch(find("#status"), status);
  if (!overview) return;
  // A cluster has no name of its own. The host that clients use is what people know it by.
  const own = overview.members.find(({ health }) => health.id === overview.member_id);
  const host = proxySession() ? own?.client_urls?.[0]?.replace(/^\w+:\/\//, "") : location.host;
  const id = hexId(overview.cluster_id);
  const title = `Cluster ${id}${host ? ` at ${host}` : ""}`;
  patch(find("#cluster"), h("bdi", { title }, host ?? "Quorate"), h("small", { title }, `Cluster ${id.slice(0, 8)}`));
  showAccount();
}

let isInOutage = false;

function followOutage() {
  if (cluster.isStale) {
    isInOutage ||= cluster.isDisconnected;
    return;
  }
  const hasQuorum = Boolean(cluster.overview?.has_quorum);
  if (isInOutage && hasQuorum) markOutageEnded();
  isInOutage = !hasQuorum;
}

function showAccount() {
  // Only the member knows the name in a certificate.
  const user = effectiveUser() ?? cluster.overview?.user;
  const name = user ? h("bdi", { title: user }, user) : cluster.overview && h("span", { class: "muted" }, "Anonymous");
  // The credentials of `quorate ui` may be valid in a keyspace and yet have no permissions there.
  const switchUser = () => askForLogin(true);
  let button = null;
  // The names keep `patch` from reusing one button, with its listener, as the other.
  if (currentUser() !== null) button = h("button", { name: "sign-out", click: signOut }, "Sign out");
  else if (proxySession() && !main.hidden)
    button = h("button", { name: "switch-user", click: switchUser }, "Switch user");
  patch(find("#account"), name, button);
}

/** The start of the current section, which stays open when another keyspace is selected. */
function sectionAddress() {
  const address = document.querySelector("header nav a[aria-current]")?.getAttribute("href");
  return address && address !== "#/keyspaces/" ? address : "#/keys/";
}

function setUpTheme() {
  const select = /** @type {HTMLSelectElement} */ (find("#theme"));
  const apply = () => (document.documentElement.style.colorScheme = select.value);
  select.value = localStorage.getItem("theme") ?? "";
  apply();
  select.addEventListener("change", () => {
    localStorage.setItem("theme", select.value);
    apply();
  });
}

await openSession();
hooks.login = async (isOptional) => {
  const closed = showLogin(main, isOptional);
  showAccount();
  await closed;
  showAccount();
};
hooks.staleRead = () =>
  fill(notices, notice("warning", "This member cannot confirm reads with a leader, so the data may be out of date."));
cluster.updates.addEventListener("update", showStatus);
cluster.updates.addEventListener("update", followOutage);
followAddress(main, () => {
  if (linkCode()) return restart();
  main.focus({ preventScroll: true });
  showView();
});
find(".tools").prepend(keyspaceSelector(sectionAddress));
setUpTheme();
showAccount();
showView();
monitor();
for (const event of ["storage", "pageshow"]) addEventListener(event, followSignOut);
followSignOut();
