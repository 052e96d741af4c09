// Deleted keyspaces, and the copies that recoveries have taken out of service.

import { call } from "../api.js";
import { action, confirm, describe, empty, field, fill, h, heading, loading, notice, table } from "../dom.js";
import { count, dateTime, duration, plural, size } from "../format.js";
import { finish, link } from "../navigation.js";
import { NAME_PATTERN } from "../selector.js";
import { inDefaultKeyspace } from "./keyspaces.js";

export const trashView = inDefaultKeyspace(async (main, _, signal) => {
  const top = heading("Trash", link("keyspaces", "", "All keyspaces", "button"));
  fill(main, top, loading());
  const trash = await call("quorate/trash/list", {}, { signal, needsLeader: false });
  const { deleted_keyspaces = [], entries = [], unreachable_members = [] } = trash;
  const unknown = `The trash of these members is not known: ${unreachable_members.join(", ")}.`;
  fill(
    main,
    top,
    unreachable_members.length > 0 && notice("warning", unknown),
    deleted_keyspaces.length === 0 && empty("No deleted keyspaces", "A deleted keyspace stays here until it expires."),
    ...deleted_keyspaces.reverse().map(deletedKeyspace),
    entries.length > 0 && recoveryCopies(entries),
  );
});

/** @type {(deleted: DeletedKeyspace) => HTMLElement} */
function deletedKeyspace({ id, name, deleted_millis, expires_millis, copies = [], obstacle }) {
  const [problems, deletedAt] = [h("div"), dateTime(Number(deleted_millis))];
  const newName = h("input", {
    class: "code",
    required: true,
    pattern: NAME_PATTERN,
    spellcheck: "false",
    value: name,
  });
  const submit = action(problems, async () => {
    if (obstacle && !(await confirm("Undelete and risk losing writes?", "Undelete anyway", describe(obstacle)))) return;
    const request = { id, name, new_name: newName.value, allow_data_loss: Boolean(obstacle) };
    // The time that it takes grows with the keyspace.
    const { source } = await call("quorate/keyspace/undelete", request, { timeoutMs: 0 });
    finish(
      problems,
      "keyspace",
      request.new_name,
      source.obstacle ? "Undeleted. Its last writes may be missing." : "Undeleted.",
    );
  });
  const purge = action(problems, async () => {
    const details = `This erases the keyspace that was deleted at ${deletedAt}. It cannot be undeleted afterwards.`;
    if (!(await confirm(`Purge ${name}?`, "Purge", details))) return;
    await call("quorate/trash/purge", { ids: [id] });
    finish(problems, "trash", "", `Purged ${name}.`);
  });
  const [best, members] = [copies.at(0), copies.map(({ member_name }) => member_name).join(", ")];
  const content = best && ` It has ${plural(best.keys, "key")} and takes ${size(best.disk_bytes)} on ${members}.`;
  const timeLeft = duration((Number(expires_millis) - Date.now()) / 1000);
  return h(
    "form",
    { class: "card", "aria-label": `Deleted keyspace ${name}`, submit },
    h("h2", {}, name),
    h("p", { class: "muted anywhere" }, `Deleted at ${deletedAt}, and expires in ${timeLeft}.`, content),
    obstacle && notice("warning", describe(obstacle)),
    h(
      "div",
      { class: "inline" },
      field("Undelete as", newName),
      h("button", { class: "solid" }, "Undelete"),
      h("button", { type: "button", class: "danger", click: purge }, "Purge"),
    ),
    problems,
  );
}

/** @type {(entries: TrashEntry[]) => HTMLElement} */
function recoveryCopies(entries) {
  const list = table({ ID: "code", Keyspace: "", Member: "", Since: "optional", Keys: "number", Reason: "wide" });
  for (const { id, keyspace, member_name, time_millis, keys, reason } of entries) {
    const since = dateTime(Number(time_millis));
    list.body.append(list.row(id, keyspace, h("bdi", {}, member_name), since, count(keys), reason));
  }
  return h(
    "section",
    { class: "page" },
    h("h2", {}, "Copies that a recovery took out of service"),
    list.element,
    h("p", { class: "muted" }, h("code", {}, "quorate trash restore"), " creates a keyspace from one of these."),
  );
}
