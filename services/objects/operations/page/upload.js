/** Uploads files. A file that does not fit into one call becomes a multipart upload, which is aborted if it fails. */

import { displayText } from "../../bytes.js";
import { bytes, make } from "../../dom.js";
import { changeButton, editDialog } from "../../forms.js";

const PART_BYTES = 8 << 20, PARTS_MAX = 10_000, NOT_FOUND = 404;

/** Returns a part in Base64. The browser's encoder for data URLs is much faster than a script. */
const readPart = (file, start) => new Promise((done, fail) => {
  const reader = new FileReader();
  reader.onload = () => {
    const data = reader.result.includes(",") ? reader.result.split(",").at(-1) : "";  // An empty file's URL can lack the comma.
    const size = data.length / 4 * 3 - (data.endsWith("==") ? 2 : data.endsWith("=") ? 1 : 0);
    if (size === Math.min(PART_BYTES, file.size - start)) done(data);
    else fail(new Error("The file has changed since it was selected, or could not be read completely."));
  };
  reader.onerror = () => fail(reader.error);
  // A file that has been moved can have the size 0, and only a read without a slice then fails.
  reader.readAsDataURL(file.size <= PART_BYTES ? file : file.slice(start, start + PART_BYTES));
});

/** Sends the call that stores an object. The console does not run it if `signal` aborts before the browser has sent all of it. */
async function store(page, name, parameters, signal) {
  signal.throwIfAborted();
  try {
    await page.call(name, parameters, signal);
  } catch (error) {
    throw signal.aborted ? new Error("The upload was cancelled during its last request, which may still arrive. Check whether the object is stored") : error;
  }
}

/** `report(sentBytes)` is called before each part and before the completion. `signal` cancels the upload. */
async function uploadFile(page, object, file, signal, report) {
  report(0);
  if (file.size <= PART_BYTES) return store(page, "put", { ...object, data: await readPart(file, 0) }, signal);
  if (file.size > PART_BYTES * PARTS_MAX) throw new Error(`The console uploads at most ${bytes(PART_BYTES * PARTS_MAX)}; use \`aws s3 cp\`.`);
  const upload = { ...object, upload: await page.call("start_upload", object) }, etags = [];
  try {
    for (let start = 0; start < file.size; start += PART_BYTES) {
      report(start);
      etags.push(await page.call("upload_part", { ...upload, number: etags.length + 1, data: await readPart(file, start) }));
    }
    report(file.size);
    await store(page, "complete_upload", { ...upload, etags }, signal);
  } catch (error) {
    await page.call("abort_upload", upload).catch(failure => {
      if (failure.status === NOT_FOUND) return;  // It has been completed or aborted.
      const cause = error === signal.reason ? "The upload was cancelled" : error.message;
      throw new Error(`${cause}. The upload ${upload.upload} could not be aborted: ${failure.message}`);
    });
    throw error;
  }
}

/** Returns the button that uploads files to a folder. `onChange` is called after each attempt. */
export function uploadButton(page, bucket, folder, onChange) {
  return changeButton("Upload", () => {
    const progress = make("p", { className: "quiet", role: "status" });
    const fields = [
      { name: "files", label: "Files", type: "file", multiple: true, required: true },
      { name: "subfolder", label: "Subfolder (optional)" },
      { name: "replace", label: "Replace existing objects", type: "checkbox" },
      { name: "progress", element: progress, read: () => "" },
    ];
    const uploaded = new Map();  // The key of each stored file, so that another attempt skips it.
    editDialog(`Upload to ${bucket}/${displayText(folder)}`, "Upload", fields, async ({ files, subfolder, replace }, signal) => {
      const running = new AbortController();
      addEventListener("beforeunload", event => event.preventDefault(), { signal: running.signal });
      try {
        for (const [at, file] of files.entries()) {
          const key = folder + subfolder.replace(/[^/]$/, "$&/") + file.name;
          if (uploaded.get(file) === key) continue;
          await uploadFile(page, { bucket, key, content_type: file.type, may_replace: replace }, file, signal, sentBytes => {
            signal.throwIfAborted();
            progress.textContent = `File ${at + 1} of ${files.length}, ${file.name}: ${bytes(sentBytes)} of ${bytes(file.size)}`;
          }).catch(error => { throw error === signal.reason ? error : new Error(`${file.name}: ${error.message}`); });
          uploaded.set(file, key);
        }
      } catch (error) {
        if (error !== signal.reason) throw error;
      } finally {
        running.abort();
        progress.textContent = "";
        onChange();
      }
    }, { isCancellable: true });
  });
}
