// Sums up a backup in a few words. The server's health check decides whether it lags or has a gap.

import { badge } from "./dom.js";
import { duration } from "./format.js";
import { cluster } from "./monitor.js";

/** The causes that concern only the selected keyspace, unless they name others. Any other may concern every backup. */
const ABOUT_SELECTED = ["backup_lag", "backup_gap", "backup_failing", "backup_keys"];

/** @type {(seconds: string | undefined) => string} A time in seconds since 1970. */
export const ago = (seconds) => (seconds ? `${duration(Date.now() / 1000 - Number(seconds))} ago` : "–");

/** @type {(finding: Finding, reports: BackupReport[]) => string} */
function label({ cause }, reports) {
  const lagMs = Math.max(...reports.map(({ lag_millis }) => Number(lag_millis ?? 0)));
  if (cause === "backup_lag") return `${duration(lagMs / 1000)} behind`;
  if (cause === "backup_gap") return "Recent gap";
  if (cause === "backup_keys") return "Different keys";
  return "Needs attention";
}

/**
 * Whether a finding concerns a named keyspace, or else the selected one. A cause that the console does not know never
 * leaves a backup up to date.
 * @type {(finding: Finding, name?: string) => "yes" | "no" | "perhaps"}
 */
function concerns({ cause = "", keyspaces = [], severity }, name) {
  // This severity marks something that was not checked.
  if (severity === "OK") return "perhaps";
  if (keyspaces.length > 0) return name && keyspaces.includes(name) ? "yes" : "no";
  return name && ABOUT_SELECTED.includes(cause) ? "no" : "yes";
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
