/** Shows a consumer group's lag in each partition. */

import { breadcrumbs } from "../../detail.js";
import { count } from "../../dom.js";
import { DataList } from "../../list.js";
import { groupName, showSearchableList, timeText } from "./parts.js";

export const parent = "topics";

export default function show(page) {
  const group = page.parameter("group");
  showSearchableList(page, breadcrumbs(["Consumer groups", page.url("groups")], [groupName(group)]), "Topic contains", new DataList(page, {
    label: "Committed offsets",
    load: (part, signal) => page.call("offsets", { ...part, group, contains: page.parameter("contains") }, signal),
    columns: [["Topic", row => row.topic], ["Partition", row => row.partition], ["Committed offset", row => row.offset < 0 ? "none" : row.offset],
      ["Lag", row => count(BigInt(row.lag))], ["Committed (UTC)", row => timeText(row.committed_ms)]],
    // The link opens the records that the group will read next.
    href: row => page.url("records", { topic: row.topic, partition: row.partition, order: "oldest", offset: row.offset < 0 ? "" : row.offset }),
  }));
}
