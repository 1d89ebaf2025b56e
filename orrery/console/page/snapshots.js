/** The Snapshots page. Each change runs `orrery snapshot`. */

import { ask, get } from "./api.js";
import { bytes, make } from "./dom.js";
import { changeButton, confirmChange, editDialog } from "./forms.js";
import { DataList } from "./list.js";

const PATH = "api/snapshots";
const RESTORE_TEXT = "This replaces the data of all services, and can close the connections of applications. "
  + "A persistent cluster first saves its current data as the snapshot before-restore, or before-undo if you restore that one.";

const formatTime = ({ time }) => time === null ? "–" : new Date(time).toLocaleString("sv-SE");  // This locale has the order of ISO 8601.
const formatSize = ({ size_bytes: size }) => size === null ? "–" : bytes(size);

export function showSnapshots(page) {
  const outcome = make("span", { className: "quiet outcome", role: "status" });

  /** Runs a change, and shows `progress` and then `result`. Throws an Error if it fails. */
  async function change(action, name, progress, result) {
    outcome.textContent = `${progress} ${name}…`;
    try {
      await ask(PATH, { action, name });
      outcome.textContent = `${result} ${name}.`;
    } catch (error) {
      outcome.textContent = "";
      throw error;
    } finally {
      list.refresh();  // A restore that fails can also have saved before-restore.
    }
  }

  function save() {
    const fields = [{ name: "name", label: "Name", required: true, maxLength: 64 }];
    let confirmedName = "";
    async function submit({ name }) {
      const snapshots = await get(PATH);
      if (name !== confirmedName && snapshots.some(each => each.name === name)) {
        confirmedName = name;
        throw new Error(`The snapshot ${name} exists. Press Save again to replace it.`);
      }
      await change("save", name, "Saving", "Saved");
    }
    editDialog("Save a snapshot", "Save", fields, submit, { text: "A snapshot has the data of all services." });
  }

  function buttons({ name }) {
    const restore = () => confirmChange("Restore", `Restore the snapshot ${name}?`, () => change("restore", name, "Restoring", "Restored"), RESTORE_TEXT);
    const remove = () => confirmChange("Delete", `Delete the snapshot ${name}?`, () => change("delete", name, "Deleting", "Deleted"));
    return make("div", { className: "toolbar" },
      Object.assign(changeButton("Restore", restore), { ariaLabel: `Restore ${name}` }),
      Object.assign(changeButton("Delete", remove), { ariaLabel: `Delete ${name}` }));
  }

  const list = new DataList(page, {
    label: "Snapshots",
    empty: "There are no snapshots. Save one here, or with `orrery snapshot save NAME`.",
    load: async (_, signal) => ({ rows: await get(PATH, signal) }),
    columns: [["Snapshot", row => row.name], ["Saved", formatTime], ["Size", formatSize], ["", buttons]],
  });
  const refresh = make("button", { type: "button", onclick: () => list.refresh() }, "Refresh");
  page.element.append(make("div", { className: "toolbar" }, refresh, changeButton("Save snapshot", save), outcome), list.element);
  list.refresh();
}
