// A line chart of the reads and writes in recent samples.

import { h, svg } from "./dom.js";
import { clock, rounded } from "./format.js";
import { cluster, WINDOW_MS } from "./monitor.js";

/** The line is interrupted where samples are further apart than this. */
const GAP_MS = 5000;

/**
 * The smallest of 1, 2, 5, 10, 20 and so on that is at least `value`.
 * @type {(value: number) => number}
 */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return ([1, 2, 5].find((step) => step * power >= value) ?? 10) * power;
}

/**
 * @param {import("./monitor.js").Sample[]} samples
 * @param {keyof import("./monitor.js").Traffic} measure
 * @param {string} unit
 * @returns {HTMLElement}
 */
export function chart(samples, measure, unit) {
  const latest = samples.at(-1);
  const top = ceiling(
    Math.max(0, ...samples.flatMap(({ reads, writes }) => [reads[measure] ?? 0, writes[measure] ?? 0])),
  );
  const series = /** @type {const} */ (["reads", "writes"]).map((kind) => {
    let [path, previous] = ["", 0];
    for (const sample of samples) {
      const value = sample[kind][measure];
      if (value === null || !latest) continue;
      const point = `${100 - ((latest.time - sample.time) / WINDOW_MS) * 100} ${100 - (value / top) * 100}`;
      // A lone point is drawn as a dot.
      path += sample.time - previous > GAP_MS ? `M${point}h0` : `L${point}`;
      previous = sample.time;
    }
    const now = latest && !cluster.isStale ? latest[kind][measure] : null;
    const label = kind === "reads" ? "Reads " : "Writes ";
    return {
      line: svg("path", { class: kind, d: path }),
      legend: h("span", { class: kind }, label, h("strong", {}, now === null ? "–" : rounded(now) + unit)),
    };
  });
  const period = cluster.isStale ? [cluster.time - WINDOW_MS, cluster.time].map(clock) : ["2 min ago", "now"];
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
