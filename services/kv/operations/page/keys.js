/** Lists, searches and edits kv's keys. */

import { displayBytes, parseBytes } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { seconds } from "../../dom.js";
import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { editValueButton, valueField, valueViewer } from "../../value.js";

export default function show(page) {
  const list = new DataList(page, {
    label: "Keys",
    empty: "There are no keys. Create one with New key, or with `etcdctl put greeting hello`.",
    load: (part, signal) =>
      page.call("list", { ...part, prefix: parseBytes(page.parameter("prefix")), contains: parseBytes(page.parameter("contains")) }, signal),
    columns: [["Key", row => displayBytes(row.key)], ["Version", row => row.version], ["Revision", row => row.revision],
      ["Lease", row => row.has_lease ? "yes" : ""]],
    id: row => row.key,
    selection: "key",
    onSelect: () => detail.refresh(),
  });
  const refresh = () => { list.refresh(); detail.refresh(); };

  const detail = new Detail(page, "key", async (key, signal) => {
    const { value, version, revision, create_revision: created, lease, ttl_s: ttlS } = await page.call("get", { key }, signal);
    const name = displayBytes(key);
    return {
      title: name,
      facts: { Version: version, Revision: revision, "Created at revision": created, Lease: lease || "none", TTL: lease ? seconds(ttlS) : "none" },
      actions: [
        editValueButton(name, value, edited => page.call("put", { key, revision, value: edited }), refresh),
        changeButton("Delete", async () => {
          if (!await confirmChange("Delete", `Delete the key ${name}?`, () => page.call("delete", { key, revision }))) return;
          list.select("");
          list.refresh();
        }),
      ],
      content: [valueViewer(value)],
    };
  });

  const create = changeButton("New key", () => editDialog("New key", "Create", [{ name: "key", label: "Key", required: true }, valueField()],
    async ({ key, value }) => {
      await page.call("put", { key: parseBytes(key), revision: "0", value });
      list.select(parseBytes(key));
      list.refresh();
    }));
  const reload = () => { list.restart(); detail.refresh(); };
  const filters = filterBar(page, [{ name: "prefix", label: "Prefix" }, { name: "contains", label: "Key contains" }], reload, create);
  page.element.append(filters, workspace(list, detail));
  reload();
}
