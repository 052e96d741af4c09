// Sums up backup reports in a few words.

import { badge } from "./dom.js";
import { duration } from "./format.js";

/** A working backup uploads about once a second. */
const UP_TO_DATE_MS = 2000;

/** How long a gap is shown, as in the health check. */
const RECENT_GAP_SECONDS = 3600;

/** @type {(seconds: string | undefined) => string} A time in seconds since 1970. */
export const ago = (seconds) => (seconds ? `${duration(Date.now() / 1000 - Number(seconds))} ago` : "–");

/** @type {(reports: BackupReport[], keys?: number) => HTMLElement} The worst state among running backups. */
function state(reports, keys = 1) {
  const lagMs = Math.max(...reports.map(({ lag_millis }) => Number(lag_millis ?? 0)));
  const lastGap = Math.max(...reports.map(({ last_gap }) => Number(last_gap ?? 0)));
  if (reports.some(({ error }) => error)) return badge("bad", "Failing");
  if (lagMs >= UP_TO_DATE_MS) return badge("warning", `${duration(lagMs / 1000)} behind`);
  if (Date.now() / 1000 - lastGap < RECENT_GAP_SECONDS) return badge("warning", "Recent gap");
  if (keys > 1) return badge("warning", "Different keys");
  return badge("good", "Up to date");
}

/**
 * The backup of the selected keyspace. `active` is the report of the member that uploads.
 * @type {(overview: Overview) => {status: HTMLElement, isOn: boolean, active?: BackupReport}}
 */
export function selectedBackup({ members }) {
  const reports = members.flatMap(({ report }) => report?.backup ?? []);
  const active = reports.find((report) => report.is_active);
  if (reports.length === 0) return { status: badge("plain", "Off"), isOn: false };
  const keys = new Set(reports.flatMap(({ key_id }) => key_id || [])).size;
  return { status: active ? state([active], keys) : badge("warning", "Paused"), isOn: true, active };
}

/** @type {(keyspace: Keyspace) => HTMLElement} */
export function keyspaceBackup({ backups = [], replicas = [] }) {
  if (backups.length > 0) return state(backups);
  // Only a leader reports on the backup.
  return replicas.some(({ role }) => role === "leader") ? badge("plain", "Off") : badge("warning", "Unknown");
}
