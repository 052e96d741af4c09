// One key's value and metadata.

import { read } from "../api.js";
import { fromWire, parentOf, preview } from "../bytes.js";
import { action, card, confirm, empty, facts, fill, h, heading, loading } from "../dom.js";
import { count, size } from "../format.js";
import { decode } from "../kubernetes.js";
import { breadcrumbs, finish, leaseLink, link } from "../navigation.js";
import { valueViewer } from "../value.js";
import { keyWriter } from "../write.js";
import { revertLink, undoLink } from "./revert.js";

/** @type {View} */
export async function keyView(main, key, signal) {
  const location = breadcrumbs("keys", key);
  fill(main, heading("Key"), location, loading());
  const { header, kvs } = await read("kv/range", { key: btoa(key) }, signal);
  const kv = kvs?.[0];
  const history = link("history", key, "History", "button");
  if (!kv) {
    const missing = empty("This key does not exist", link("new", key, "Create it", ""));
    return fill(main, heading("Key", history), location, missing);
  }
  const [problems, write] = [h("div"), keyWriter(key, header.cluster_id)];
  const remove = action(problems, async () => {
    if (!(await confirm("Delete this key?", "Delete", h("code", {}, preview(key))))) return;
    const { succeeded, revision } = await write(kv, null);
    if (!succeeded) throw new Error("The key has changed since you opened it, so it was not deleted. Reload the page.");
    const undo = revision
      ? undoLink(revision, key, "Undo")
      : revertLink({ path: key, isPrefix: false }, header.revision, "Undo");
    finish(problems, "keys", parentOf(key), "Deleted 1 key.", undo);
  });
  const value = fromWire(kv.value);
  const decoded = await decode(value);
  fill(
    main,
    heading(
      "Key",
      history,
      h("button", { class: "danger", click: remove }, "Delete"),
      link("edit", key, "Edit", "button solid"),
    ),
    location,
    problems,
    facts({
      Size: size(value.length),
      Version: count(kv.version),
      "Created at revision": count(kv.create_revision),
      "Modified at revision": count(kv.mod_revision),
      Lease: kv.lease ? leaseLink(kv.lease) : "None",
    }),
    card("Value", valueViewer(value, decoded)),
  );
}
