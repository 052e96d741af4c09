// Line charts of the recent traffic.

import { h, svg } from "./dom.js";
import { clock, rounded } from "./format.js";
import { cluster } from "./monitor.js";
import { endOf, HOUR_MS, recent } from "./recent.js";

/** A chart covers the time that the members remember, but at least this. */
const WINDOW_MS_MIN = 120_000;

/** @typedef {{name: string, label: string, valueOf: (interval: TrafficInterval) => number | null}} Line */

/** @type {(calls: string | undefined) => number} */
const perSecond = (calls) => (Number(calls ?? 0) * 1000) / recent.intervalMs;

/** @type {(micros: string | undefined) => number | null} */
const millis = (micros) => (micros ? Number(micros) / 1000 : null);

export const requestChart = () =>
  chart("/s", [
    { name: "reads", label: "Reads", valueOf: ({ reads }) => perSecond(reads) },
    { name: "writes", label: "Writes", valueOf: ({ writes }) => perSecond(writes) },
  ]);

export const latencyChart = () =>
  chart(" ms", [
    { name: "reads", label: "Reads", valueOf: ({ read_p99_micros }) => millis(read_p99_micros) },
    { name: "writes", label: "Writes", valueOf: ({ write_p99_micros }) => millis(write_p99_micros) },
  ]);

export const errorChart = () =>
  chart("/s", [
    { name: "rejected", label: "Rejected at a limit", valueOf: ({ rejected }) => perSecond(rejected) },
    { name: "failed", label: "Failed", valueOf: ({ failed }) => perSecond(failed) },
  ]);

/**
 * The smallest of 1, 2, 5, 10, 20 and so on that is at least `value`.
 * @type {(value: number) => number}
 */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return ([1, 2, 5].find((step) => step * power >= value) ?? 10) * power;
}

/** @type {(unit: string, lines: Line[]) => HTMLElement} */
function chart(unit, lines) {
  const { intervals, intervalMs } = recent;
  const [oldest, latest] = [intervals.at(0), intervals.at(-1)];
  const end = latest ? endOf(latest) : Date.now();
  const windowMs = Math.min(HOUR_MS, Math.max(WINDOW_MS_MIN, oldest ? end - endOf(oldest) : 0));
  const top = ceiling(Math.max(0, ...lines.flatMap(({ valueOf }) => intervals.map((it) => valueOf(it) ?? 0))));
  const series = lines.map(({ name, label, valueOf }) => {
    let [path, previous] = ["", 0];
    for (const interval of intervals) {
      const value = valueOf(interval);
      if (value === null) continue;
      const point = `${100 - ((end - endOf(interval)) / windowMs) * 100} ${100 - (value / top) * 100}`;
      // The line is interrupted where an interval is missing. A lone point is drawn as a dot.
      path += endOf(interval) - previous > intervalMs ? `M${point}h0` : `L${point}`;
      previous = endOf(interval);
    }
    const now = latest && !cluster.isStale ? valueOf(latest) : null;
    return {
      line: svg("path", { class: name, d: path }),
      legend: h("span", { class: name }, `${label} `, h("strong", {}, now === null ? "–" : rounded(now) + unit)),
    };
  });
  const period = [end - windowMs, end - windowMs / 2, end].map(clock);
  return h(
    "div",
    { class: "chart" },
    h("div", { class: "legend" }, ...series.map(({ legend }) => legend)),
    h("div", { class: "y", "aria-hidden": "true" }, ...[top, top / 2, 0].map((tick) => h("span", {}, rounded(tick)))),
    svg(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
      svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }),
      ...series.map(({ line }) => line),
    ),
    h("div", { class: "x", "aria-hidden": "true" }, ...period.map((label) => h("span", {}, label))),
  );
}
