// Sums up a backup in a few words. The server's health check decides whether it lags or has a gap.

import { badge } from "./dom.js";
import { duration } from "./format.js";
import { cluster } from "./monitor.js";

/** How a finding about named keyspaces starts. It lists only the first few. */
const KEYSPACES = /^keyspaces? (?<names>.+?)(?<more> and \d+ more)? ha(?:s|ve) /;

/** @type {(seconds: string | undefined) => string} A time in seconds since 1970. */
export const ago = (seconds) => (seconds ? `${duration(Date.now() / 1000 - Number(seconds))} ago` : "–");

/** @type {(finding: Finding, reports: BackupReport[]) => string | undefined} Nothing for a finding of another kind. */
function label({ message }, reports) {
  const lagMs = Math.max(...reports.map(({ lag_millis }) => Number(lag_millis ?? 0)));
  if (message.includes("the writes of the last")) return `${duration(lagMs / 1000)} behind`;
  if (message.includes("a gap ")) return "Recent gap";
  if (message.includes("different keys")) return "Different keys";
  return undefined;
}

/**
 * The worst finding about the running backups of a named keyspace, or else of the selected one.
 * @type {(reports: BackupReport[], name?: string) => HTMLElement}
 */
function state(reports, name) {
  if (reports.some(({ error }) => error)) return badge("bad", "Failing");
  let isKnown = cluster.overview !== null;
  for (const finding of cluster.overview?.findings ?? []) {
    const text = finding.check === "backup" && label(finding, reports);
    if (!text) continue;
    const subject = KEYSPACES.exec(finding.message)?.groups;
    const applies = name ? subject?.names?.split(", ").includes(name) : !subject;
    if (applies) return badge(finding.severity === "CRITICAL" ? "bad" : "warning", text);
    if (name && subject?.more) isKnown = false;
  }
  return isKnown ? badge("good", "Up to date") : badge("plain", "Unknown");
}

/**
 * The backup of the selected keyspace. `active` is the report of the member that uploads.
 * @type {(overview: Overview) => {status: HTMLElement, isOn: boolean, active?: BackupReport}}
 */
export function selectedBackup({ members }) {
  const reports = members.flatMap(({ report }) => report?.backup ?? []);
  const active = reports.find((report) => report.is_active);
  if (reports.length === 0) return { status: badge("plain", "Off"), isOn: false };
  return { status: active ? state([active]) : badge("warning", "Paused"), isOn: true, active };
}

/** @type {(keyspace: Keyspace) => HTMLElement} */
export function keyspaceBackup({ name, backups = [], replicas = [] }) {
  if (backups.length > 0) return state(backups, name === "default" ? undefined : name);
  // Only a leader reports on the backup.
  return replicas.some(({ role }) => role === "leader") ? badge("plain", "Off") : badge("warning", "Unknown");
}
