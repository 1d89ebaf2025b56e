/** Lists and searches a folder of a bucket. A folder is a key prefix that ends with a slash. */

import { displayText } from "../../bytes.js";
import { breadcrumbs } from "../../detail.js";
import { filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { formatSize, formatTime, objectDetail } from "./object.js";
import { uploadButton } from "./upload.js";

export function showBucket(page) {
  const bucket = page.parameter("bucket"), folder = page.parameter("folder");
  const folderUrl = path => page.url("buckets", { bucket, folder: path, deleted: page.parameter("deleted") });
  const list = new DataList(page, {
    label: "Objects",
    empty: `There are no objects. Add some with Upload, or with \`aws s3 cp FILE s3://${bucket}/\`.`,
    load: (part, signal) => page.call("list", {
      ...part, bucket, prefix: folder + page.parameter("prefix"), contains: page.parameter("contains"), with_deleted: page.parameter("deleted") !== "",
    }, signal),
    columns: [["Name", row => displayText(row.key.slice(folder.length)) || "(this folder's object)"], ["Size", formatSize],
      ["Modified", row => formatTime(row.modified)]],
    href: row => row.kind === "folder" ? folderUrl(row.key) : "",
    id: row => row.key,
    selection: "key",
    onSelect() {
      page.update({ version: "" }, { replace: true });
      detail.refresh();
    },
  });
  const detail = objectDetail(page, bucket, list);
  const refresh = () => { list.refresh(); detail.refresh(); };

  const parts = folder.match(/[^/]*\/|[^/]+$/g) ?? [];
  const steps = [[bucket, folderUrl("")],
    ...parts.map((part, at) => [displayText(part.replace(/\/$/, "")) || "(empty)", folderUrl(parts.slice(0, at + 1).join(""))])];
  steps.at(-1).pop();
  const filters = filterBar(page, [
    { name: "prefix", label: "Prefix" },
    { name: "contains", label: "Key contains (searches subfolders)" },
    { name: "deleted", label: "Show deleted objects", type: "checkbox" },
  ], () => { list.restart(); detail.refresh(); }, uploadButton(page, bucket, folder, refresh));
  page.element.append(breadcrumbs(["Buckets", page.url("buckets")], ...steps), filters, workspace(list, detail));
  list.restart();
  detail.refresh();
}
