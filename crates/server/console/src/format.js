// Formats numbers, sizes and times for display.

/** @type {(value: string | number | bigint | undefined) => string} */
export const count = (value) => BigInt(value ?? 0).toLocaleString("en");

/** @type {(value: string | number | undefined, noun: string) => string} */
export const plural = (value, noun) => `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;

/** @type {(value: number) => string} */
export const rounded = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });

/** @type {(bytes: string | number | undefined) => string} */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Number(bytes ?? 0) || 1) / 3));
  return `${rounded(Number(bytes ?? 0) / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @type {(bytes: string | number | undefined) => string} A size that a user has set, in the unit that they chose. */
export function configuredSize(bytes) {
  const [mib, mb] = [Number(bytes ?? 0) / 2 ** 20, Number(bytes ?? 0) / 1e6];
  if (!Number.isInteger(mib) && Number.isInteger(mb * 1000)) return size(bytes);
  return mib % 1024 === 0 ? `${count(mib / 1024)} GiB` : `${mib.toLocaleString("en")} MiB`;
}

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  const amounts = [whole / 86_400, (whole / 3600) % 24, (whole / 60) % 60, whole % 60].map(Math.floor);
  const parts = amounts.map((amount, index) => amount > 0 && `${amount} ${["d", "h", "min", "s"][index]}`);
  const first = parts.findIndex(Boolean);
  return first < 0
    ? "0 s"
    : parts
        .slice(first, first + 2)
        .filter(Boolean)
        .join(" ");
}

/** @type {(ms: number) => string} */
export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

/** @type {(ms: number) => string} Such as `2026-03-01 14:05:09`, in the browser's time zone. */
export function dateTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, 19).replace("T", " ");
}

/** @type {(text: string) => number} Reverses `dateTime`. The seconds are optional. */
export function parseTime(text) {
  const time = text.trim();
  const ms = Date.parse(time.replace(" ", "T"));
  // `Date` accepts February 30, and the hour that daylight saving time skips.
  if (ms > 0 && [time, `${time}:00`].includes(dateTime(ms))) return ms;
  throw new Error(`Enter a valid time, such as ${dateTime(Date.now())}.`);
}

/** @type {() => string} */
export const timeZone = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

/**
 * A lease or member ID in hexadecimal, as the CLI prints it.
 * @type {(id: string | undefined) => string}
 */
export const hexId = (id) =>
  BigInt(id ?? 0)
    .toString(16)
    .padStart(16, "0")
    .replace(/^0+-/, "-");
