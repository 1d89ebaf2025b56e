/** The detail view of an object: its metadata, preview and versions. */

import { displayText } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { bytes, make } from "../../dom.js";
import { changeButton, confirmChange, saveFile } from "../../forms.js";
import { DataList } from "../../list.js";
import { valueViewer } from "../../value.js";

const NOT_FOUND = 404, DELETE_MARKER = 405;

export const formatTime = text => text && new Date(text).toLocaleString("sv-SE");  // This locale has the order of ISO 8601.
export const formatSize = row => ({ folder: "", marker: "Delete marker" })[row.kind] ?? bytes(row.size);

function factsOf({ value, modified, etag, version, headers, tags }) {
  return [["Size", bytes(value.size)], ["Modified", formatTime(modified)], ["ETag", etag], ...version ? [["Version", version]] : [],
    ...headers, ...tags.map(([name, text]) => [`Tag ${name}`, text])];
}

function downloadButton(page, target, problem) {
  const button = make("button", { type: "button" }, "Download");
  button.onclick = async () => {
    [button.disabled, button.textContent, problem.textContent] = [true, "Downloading…", ""];
    try {
      saveFile(target.key.split("/").findLast(Boolean) ?? "object", await page.call("download", target));
    } catch (error) {
      problem.textContent = `The download failed: ${error.message}`;
    }
    [button.disabled, button.textContent] = [false, "Download"];
  };
  return button;
}

function versionList(page, bucket, key, onSelect) {
  const list = new DataList(page, {
    label: "Versions",
    empty: "There are no versions.",
    load: (part, signal) => page.call("versions", { ...part, bucket, key }, signal),
    columns: [["Version", row => row.is_latest ? `${row.version} (current)` : row.version], ["Size", formatSize],
      ["Modified", row => formatTime(row.modified)]],
    id: row => row.version,
    selection: "version",
    onSelect,
  });
  list.restart();
  return make("div", { className: "versions" }, make("h3", {}, "Versions"), list.element);
}

/** Returns the detail view for the selection of `objects`, the list of a folder. */
export function objectDetail(page, bucket, objects) {
  let versions, isChoosingVersion = false;
  async function chooseVersion() {
    isChoosingVersion = true;  // The list of versions keeps its page and its focus.
    await detail.refresh();
    versions.querySelector("[aria-current=true] button")?.focus({ preventScroll: true });
  }

  function deleteButton(key, version, object, isMarker) {
    const name = displayText(key), etag = object?.etag ?? "";  // A write can replace the null version.
    const label = !version ? "Delete" : isMarker ? "Remove delete marker" : "Delete version";
    const question = version ? `Permanently delete the ${isMarker ? "delete marker" : "version"} ${version} of ${name}?` : `Delete ${name}?`;
    const keepsVersion = !version && object?.version;
    const text = isMarker ? "If it is the current version, the previous version becomes current."
      : keepsVersion ? "This adds a delete marker. The versions remain, except for the null version if versioning is suspended." : undefined;
    return changeButton(label, async () => {
      if (!await confirmChange("Delete", question, () => page.call("delete", { bucket, key, version, etag, is_marker: isMarker }), text)) return;
      objects.select(version ? key : "");
      objects.refresh();
    });
  }

  const detail = new Detail(page, "key", async (key, signal) => {
    const version = page.parameter("version"), target = { bucket, key, version }, keepsList = isChoosingVersion;
    const problem = make("p", { className: "problem", role: "alert" });
    isChoosingVersion = false;
    let object, status;
    try {
      object = await page.call("get", target, signal);
    } catch (error) {
      signal.throwIfAborted();
      status = error.status;
      problem.textContent = status === DELETE_MARKER ? "This version is a delete marker."
        : status === NOT_FOUND && !version ? "The object does not exist, or its current version is a delete marker." : error.message;
    }
    if (!keepsList) versions = versionList(page, bucket, key, chooseVersion);
    return {
      title: displayText(key),
      facts: object ? factsOf(object) : [],
      actions: [...object ? [downloadButton(page, target, problem)] : [],
        ...status === NOT_FOUND ? [] : [deleteButton(key, version, object, status === DELETE_MARKER)]],
      content: [problem, ...object ? [valueViewer(object.value)] : [], versions],
    };
  });
  return detail;
}
