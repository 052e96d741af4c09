// How close the cluster is to each limit. The server describes them, and its health check judges them.

import { badge, card, h } from "../dom.js";

/** @type {(limit: Limit) => HTMLElement} */
function item({ usage, resource, amount, member_name, holder, remedy }) {
  const percent = Math.floor((100 * Number(usage.used ?? 0)) / Number(usage.max ?? 1));
  const where = `Fullest on ${member_name}${holder ? `, where ${holder}` : ""}`;
  return h(
    "li",
    { title: `${usage.limit}: ${remedy.replaceAll("`", "")}` },
    usage.is_reached ? badge("bad", "Reached") : badge("plain", `${percent}%`),
    h("span", {}, amount ? `${resource}: ${amount}` : resource, h("small", {}, where)),
  );
}

/** @type {(overview: Overview) => HTMLElement} */
export function limitsCard({ limits = [] }) {
  const inUse = limits.filter(({ usage }) => usage.used || usage.is_reached);
  if (inUse.length === 0) return card("Limits", h("p", { class: "muted" }, "Not reported."));
  return card("Limits", h("ul", { class: "items" }, ...inUse.map(item)));
}
