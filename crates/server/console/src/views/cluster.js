// Members, health findings, backup, traffic and recent events.

import { ago, selectedBackup } from "../backup.js";
import { errorChart, latencyChart, requestChart } from "../chart.js";
import { badge, card, facts, h, heading, loading, notice, patch, table } from "../dom.js";
import { eventList } from "../events.js";
import { clock, count, hexId, size } from "../format.js";
import { cluster, leaderOf, nameOf } from "../monitor.js";
import { followRecentPast } from "../recent.js";
import { proxySession } from "../session.js";
import { limitsCard } from "./limits.js";

const TONES = /** @type {const} */ ({ OK: "info", WARNING: "warning", CRITICAL: "bad" });

/** @type {View} */
export async function clusterView(main, _, signal) {
  const render = () => patch(main, heading("Cluster"), h("div", {}, connection()), ...sections());
  cluster.updates.addEventListener("update", render, { signal });
  followRecentPast(render, signal);
  render();
}

/** Reports that the overview is missing or out of date. */
export function connection() {
  const { overview, error, isStale, time } = cluster;
  if (!overview && !error) return loading();
  if (!isStale) return null;
  const age = overview ? ` The figures are from ${clock(time)}.` : "";
  if (!error) return notice("warning", `Waiting for the member.${age}`);
  // `quorate ui` has already tried the other members.
  const members = proxySession() ? [] : (overview?.members ?? []);
  const others = members.filter(({ health }) => health.id !== overview?.member_id);
  const links = others.flatMap((member) => {
    const url = member.client_urls?.find((url) => /^https?:\/\//.test(url));
    return url ? [" ", h("a", { href: `${url}/ui/${location.search}` }, nameOf(member))] : [];
  });
  return notice("bad", h("span", {}, `${error} Retrying.${age}`, links.length > 0 && " Other members:", ...links));
}

/** @type {(state: HTMLElement | string) => HTMLElement | string} */
const ifCurrent = (state) => (cluster.isStale ? badge("plain", "Unknown") : state);

function sections() {
  const { overview } = cluster;
  if (!overview) return [];
  const voters = overview.members.filter(({ health }) => !health.is_learner);
  const leader = leaderOf(overview);
  const own = overview.members.find(({ health }) => health.id === overview.member_id);
  return [
    facts({
      Leader: ifCurrent(leader ? h("bdi", {}, nameOf(leader)) : badge("bad", "None")),
      "Voters up": ifCurrent(`${voters.filter((member) => member.is_up).length} of ${voters.length}`),
      Revision: count((leader ?? own)?.health.revision),
      Alarms: ifCurrent(alarms(overview)),
      Backup: backup(overview),
    }),
    members(overview),
    limitsCard(overview),
    h(
      "div",
      { class: "columns" },
      card("Health check", h("div", {}, ifCurrent(findings(overview)))),
      card("Recent events", eventList()),
      card("Requests per second", requestChart()),
      card("Latency, 99th percentile (ms)", latencyChart()),
      card("Errors per second", errorChart()),
    ),
  ];
}

/** @type {(overview: Overview) => HTMLElement} */
function members(overview) {
  const list = table({
    Member: "",
    Role: "",
    Zone: "",
    Lag: "number",
    Size: "number",
    Term: "number optional",
    Address: "code optional",
  });
  const committed = Math.max(...overview.members.map(({ health }) => Number(health.committed_index ?? 0)));
  for (const member of overview.members) {
    const { health, is_up } = member;
    let role = badge("plain", health.is_learner ? "Learner" : "Follower");
    if (!is_up) role = badge("bad", "Down");
    else if (member === leaderOf(overview)) role = badge("info", "Leader");
    const isOwn = health.id === overview.member_id;
    const name = h("bdi", { class: "name", title: `ID ${hexId(health.id)}` }, nameOf(member));
    const figures = [
      count(Math.max(0, committed - Number(health.applied_index ?? 0))),
      size(health.db_size),
      count(health.raft_term),
    ];
    list.body.append(
      list.row(
        h("span", {}, name, isOwn && h("small", { class: "optional" }, " serves this page")),
        ifCurrent(role),
        cluster.zones.get(health.id) || "–",
        ...figures.map((figure) => (is_up ? figure : "–")),
        member.client_urls?.join(", "),
      ),
    );
  }
  return list.element;
}

/** @type {(overview: Overview) => HTMLElement | string} */
function alarms({ alarms = [], findings = [] }) {
  const names = new Set(alarms.map(({ alarm }) => alarm));
  // The alarms of named keyspaces are only among the findings.
  if (names.size === 0 && findings.some(({ check }) => check === "alarm")) names.add("In a keyspace");
  return names.size === 0 ? "None" : h("span", {}, ...Array.from(names, (name) => badge("bad", name)));
}

/** @type {(overview: Overview) => HTMLElement} */
function backup(overview) {
  const { status, active } = selectedBackup(overview);
  const base = active?.last_base ? `Base taken ${ago(active.last_base)}` : "No base yet";
  return h("span", {}, h("a", { href: "#/backup/" }, status), active && h("small", {}, base));
}

/** @type {(finding: Finding) => HTMLElement} */
export function findingItem({ severity, message, impact, remedy }) {
  const label = severity === "OK" ? "Note" : severity === "WARNING" ? "Warning" : "Critical";
  const headline = impact ? `${message}; ${impact}` : message;
  // A remedy has its commands between backticks.
  const advice = remedy.split("`").map((text, index) => (index % 2 === 1 ? h("code", {}, text) : text));
  return h("li", {}, badge(TONES[severity], label), h("span", {}, headline, h("small", {}, ...advice)));
}

/** @type {(overview: Overview) => HTMLElement} */
function findings({ findings = [], summary }) {
  const items = findings.map(findingItem);
  const isHealthy = findings.every(({ severity }) => severity === "OK");
  return h("ul", { class: "items" }, isHealthy && h("li", {}, badge("good", "OK"), h("span", {}, summary)), ...items);
}
