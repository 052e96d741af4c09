// Sums up a backup in a few words. The server's health check decides whether it lags or has a gap.

import { badge } from "./dom.js";
import { duration } from "./format.js";
import { cluster } from "./monitor.js";

/** How a finding about named keyspaces starts. It lists only the first few. */
const KEYSPACES = /^keyspaces? (?<names>[^ ,]+(?:, [^ ,]+)*)(?<more> and \d+ more)? ha(?:s|ve) /;

/** The findings that are known to concern only the selected keyspace. Any other may concern every backup. */
const ABOUT_SELECTED = [
  /^member .+ has not archived the writes of the last \d+s$/,
  /^member .+ recorded a gap in the backup within the last hour$/,
  /^member .+ cannot write the backup: /,
  /^members encrypt the backup with different keys: /,
];

/** @type {(seconds: string | undefined) => string} A time in seconds since 1970. */
export const ago = (seconds) => (seconds ? `${duration(Date.now() / 1000 - Number(seconds))} ago` : "–");

/** @type {(finding: Finding, reports: BackupReport[]) => string} */
function label({ message }, reports) {
  const lagMs = Math.max(...reports.map(({ lag_millis }) => Number(lag_millis ?? 0)));
  if (message.includes("the writes of the last")) return `${duration(lagMs / 1000)} behind`;
  if (message.includes("a gap ")) return "Recent gap";
  if (message.includes("different keys")) return "Different keys";
  return "Needs attention";
}

/**
 * Whether a finding concerns a named keyspace, or else the selected one. Its wording can only rule that out, so a finding
 * that the console does not recognize never leaves a backup up to date.
 * @type {(finding: Finding, name?: string) => "yes" | "no" | "perhaps"}
 */
function concerns({ message, severity }, name) {
  // This severity marks something that was not checked.
  if (severity === "OK") return "perhaps";
  if (ABOUT_SELECTED.some((pattern) => pattern.test(message))) return name ? "no" : "yes";
  const subject = KEYSPACES.exec(message)?.groups;
  if (!subject || (name && subject.names?.split(", ").includes(name))) return "yes";
  return name && subject.more ? "perhaps" : "no";
}

/**
 * The worst finding about the running backups of a named keyspace, or else of the selected one.
 * @type {(reports: BackupReport[], name?: string) => HTMLElement}
 */
function state(reports, name) {
  if (cluster.isStale) return badge("plain", "Unknown");
  if (reports.some(({ error }) => error)) return badge("bad", "Failing");
  const findings = (cluster.overview?.findings ?? []).filter(({ check }) => check === "backup");
  const worst = findings.find((finding) => concerns(finding, name) === "yes");
  if (worst) return badge(worst.severity === "CRITICAL" ? "bad" : "warning", label(worst, reports));
  const isKnown = cluster.overview !== null && findings.every((finding) => concerns(finding, name) === "no");
  return isKnown ? badge("good", "Up to date") : badge("plain", "Unknown");
}

/**
 * The backup of the selected keyspace. `active` is the report of the member that uploads.
 * @type {(overview: Overview) => {status: HTMLElement, isOn: boolean, active?: BackupReport}}
 */
export function selectedBackup({ members }) {
  const reports = members.flatMap(({ report }) => report?.backup ?? []);
  const active = reports.find((report) => report.is_active);
  if (cluster.isStale) return { status: badge("plain", "Unknown"), isOn: reports.length > 0, active };
  if (reports.length === 0) return { status: badge("plain", "Off"), isOn: false };
  return { status: active ? state([active]) : badge("warning", "Paused"), isOn: true, active };
}

/** @type {(keyspace: Keyspace) => HTMLElement} */
export function keyspaceBackup({ name, backups = [], replicas = [] }) {
  if (backups.length > 0) return state(backups, name === "default" ? undefined : name);
  // Only a leader reports on the backup.
  return replicas.some(({ role }) => role === "leader") ? badge("plain", "Off") : badge("warning", "Unknown");
}
