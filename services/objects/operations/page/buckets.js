/** Lists, creates and deletes buckets. With the parameter `bucket`, it shows that bucket's objects. */

import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { formatTime } from "./object.js";
import { showBucket } from "./folder.js";

export default function show(page) {
  if (page.parameter("bucket")) return showBucket(page);
  const deleteButton = ({ name }) => Object.assign(changeButton("Delete", async () => {
    const run = () => page.call("delete_bucket", { bucket: name });
    if (await confirmChange("Delete", `Delete the bucket ${name}?`, run, "Only an empty bucket can be deleted.")) list.refresh();
  }), { className: "link", ariaLabel: `Delete ${name}` });
  const list = new DataList(page, {
    label: "Buckets",
    empty: "There are no buckets. Create one with New bucket, or with `aws s3 mb s3://photos`.",
    load: (part, signal) => page.call("buckets", { ...part, contains: page.parameter("contains") }, signal),
    columns: [["Bucket", row => row.name], ["Created", row => formatTime(row.created)], ["Actions", deleteButton]],
    href: row => page.url("buckets", { bucket: row.name }),
  });
  const create = changeButton("New bucket", async () => {
    const field = { name: "bucket", label: "Name", required: true };
    const text = "A name has 3 to 63 lowercase letters, digits, dots and hyphens.";
    if (await editDialog("New bucket", "Create", [field], values => page.call("create_bucket", values), { text })) list.refresh();
  });
  page.element.append(filterBar(page, [{ name: "contains", label: "Name contains" }], () => list.restart(), create), list.element);
  list.restart();
}
