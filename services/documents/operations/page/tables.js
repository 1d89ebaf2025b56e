/** Lists the tables. With the parameter `table`, it shows that table's items. */

import { bytes, count } from "../../dom.js";
import { filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { showTable } from "./items.js";

export default function show(page) {
  if (page.parameter("table")) return showTable(page);
  const list = new DataList(page, {
    label: "Tables",
    empty: "There are no tables. Create one with `aws dynamodb create-table`.",
    load: (part, signal) => page.call("tables", { ...part, contains: page.parameter("contains") }, signal),
    columns: [["Table", row => row.name], ["Key", row => row.key_attributes.join(", ")],
      ["Indexes", row => row.indexes.map(index => index.name).join(", ")], ["Items", row => count(row.item_count)],
      ["Size", row => bytes(Number(row.size_bytes))], ["TTL attribute", row => row.ttl_attribute], ["Status", row => row.status]],
    href: row => !page.isReader && page.url("tables", { table: row.name }),
  });
  page.element.append(filterBar(page, [{ name: "contains", label: "Name contains" }], () => list.restart()), list.element);
  list.restart();
}
