// Asks before unsaved text is dropped: by a link, Back, a reload, or closing the tab.
//
// An element that holds something unsaved has the attribute `data-unsaved`, whose value says what would be lost.

import { confirm, h, runningActions } from "./dom.js";

const UNSAVED = "[data-unsaved]";

/** @type {(submit: (event: Event) => unknown, ...children: import("./dom.js").Child[]) => HTMLElement} */
export function draftForm(submit, ...children) {
  const input = () => (form.dataset.unsaved = "What you have typed is not saved.");
  // Text that is typed during a save would be dropped when that succeeds.
  const beforeinput = (/** @type {Event} */ event) => form.ariaBusy !== null && event.preventDefault();
  /** @type {HTMLElement} */
  const form = h("form", { class: "card", submit, input, beforeinput }, ...children);
  return form;
}

/** @type {(inside: Element) => void} Lets the user leave the view that has this element without a question. */
export function release(inside) {
  for (const element of inside.closest("main")?.querySelectorAll(UNSAVED) ?? [])
    element.removeAttribute("data-unsaved");
}

/** @type {(within?: ParentNode) => boolean} */
export const hasUnsaved = (within = document) => within.querySelector(UNSAVED) !== null;

/** @type {(within?: ParentNode) => Promise<boolean>} */
export async function mayLeave(within = document) {
  const loss = within.querySelector(UNSAVED)?.getAttribute("data-unsaved");
  return !loss || confirm("Leave this page?", "Leave", loss);
}

/** @type {(event: Event) => void} */
function askBeforeUnload(event) {
  if (hasUnsaved() || runningActions.size > 0) event.preventDefault();
}

/** Loads the page again without a question, which drops everything that it has read. */
export function restart() {
  removeEventListener("beforeunload", askBeforeUnload);
  location.reload();
}

/**
 * Calls `showView` after each change of the address, unless the user chooses to stay.
 *
 * A browser reports a change only afterwards. Each entry of its history therefore has a position, so that staying can
 * step back to the entry that is shown.
 * @type {(main: HTMLElement, showView: () => void) => void}
 */
export function followAddress(main, showView) {
  let shown = history.state ?? 0;
  let [isAsking, isReturning] = [false, false];
  history.replaceState(shown, "");
  addEventListener("beforeunload", askBeforeUnload);
  addEventListener("hashchange", async () => {
    if (history.state === null) history.replaceState(shown + 1, "");
    if (isAsking) return;
    if (isReturning) return void (isReturning = false);
    isAsking = true;
    const isLeaving = !hasUnsaved(main) || (await mayLeave(main));
    isAsking = false;
    if (isLeaving) {
      shown = history.state;
      showView();
    } else if (history.state !== shown) {
      isReturning = true;
      history.go(shown - history.state);
    }
  });
}
