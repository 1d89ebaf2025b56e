/** Lists a topic's partitions. */

import { count } from "../../dom.js";
import { filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { topicHeading } from "./parts.js";

export const parent = "topics";

export default function show(page) {
  const topic = page.parameter("topic");
  const list = new DataList(page, {
    label: "Partitions",
    load: (part, signal) => page.call("partitions", { ...part, topic }, signal),
    columns: [["Partition", row => row.number], ["Leader", row => row.leader || "none"], ["First offset", row => row.start],
      ["End offset", row => row.end], ["Retained offsets", row => count(BigInt(row.end) - BigInt(row.start))]],
    href: row => !page.isReader && page.url("records", { topic, partition: row.number }),
  });
  page.element.append(topicHeading(page), filterBar(page, [], () => list.refresh()), list.element);
  list.restart();
}
