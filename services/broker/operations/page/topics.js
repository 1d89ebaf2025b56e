/** Lists the topics. */

import { count } from "../../dom.js";
import { DataList } from "../../list.js";
import { clusterHeading, showSearchableList } from "./parts.js";

export default function show(page) {
  showSearchableList(page, clusterHeading(page), "Name contains", new DataList(page, {
    label: "Topics",
    empty: "There are no topics. Create one with `orrery broker topic create NAME`, or produce to it with a Kafka client.",
    load: (part, signal) => page.call("topics", { ...part, contains: page.parameter("contains") }, signal),
    columns: [["Topic", row => row.name], ["Partitions", row => count(row.partitions)], ["Retained offsets", row => count(row.offsets)],
      ["Settings", row => Object.entries(row.configs).map(pair => pair.join("=")).sort().join(", ")]],
    href: row => page.url("records", { topic: row.name }),
  }));
}
