/** Lists, searches and edits Consul's keys. */

import { displayText } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { make } from "../../dom.js";
import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { editValueButton, valueField, valueViewer } from "../../value.js";
import { tabs } from "./tabs.js";

export default function show(page) {
  const list = new DataList(page, {
    label: "Keys",
    empty: "There are no keys. Create one with New key, or with `consul kv put greeting hello`.",
    load: (part, signal) => page.call("keys", { ...part, prefix: page.parameter("prefix"), contains: page.parameter("contains") }, signal),
    columns: [["Key", displayText]],
    id: key => key,
    selection: "key",
    onSelect: () => detail.refresh(),
  });

  const detail = new Detail(page, "key", async (key, signal) => {
    const entry = await page.call("get", { key }, signal);
    const name = displayText(key);
    const seen = { key, modify_index: entry.modify_index, flags: entry.flags };
    const holder = entry.session ? make("a", { href: page.url("sessions", { session: entry.session }) }, entry.session) : "none";
    return {
      title: name,
      facts: { "Modify index": entry.modify_index, "Create index": entry.create_index, Flags: entry.flags, "Lock index": entry.lock_index, Session: holder },
      actions: [
        editValueButton(name, entry.value, value => page.call("put", { ...seen, value }), () => detail.refresh()),
        changeButton("Delete", async () => {
          if (!await confirmChange("Delete", `Delete the key ${name}?`, () => page.call("delete", seen))) return;
          list.select("");
          list.refresh();
        }),
      ],
      content: [valueViewer(entry.value)],
    };
  });

  const create = changeButton("New key", () => editDialog("New key", "Create", [{ name: "key", label: "Key", required: true }, valueField()],
    async ({ key, value }) => {
      await page.call("put", { key, modify_index: "0", value });
      list.select(key);
      list.refresh();
    }));
  const reload = () => { list.restart(); detail.refresh(); };
  const filters = filterBar(page, [{ name: "prefix", label: "Prefix" }, { name: "contains", label: "Key contains" }], reload, create);
  page.element.append(tabs(page), filters, workspace(list, detail));
  reload();
}
