/** Lists all consumer groups, or those of one topic. */

import { count } from "../../dom.js";
import { DataList } from "../../list.js";
import { clusterHeading, groupName, showSearchableList, topicHeading } from "./parts.js";

export const parent = "topics";

export default function show(page) {
  const topic = page.parameter("topic");
  showSearchableList(page, topic ? topicHeading(page) : clusterHeading(page), "Name contains", new DataList(page, {
    label: "Consumer groups",
    empty: `${topic ? "No group has committed an offset in this topic" : "There are no consumer groups"}. Start a Kafka consumer with a group.id.`,
    load: (part, signal) => page.call("groups", { ...part, topic, contains: page.parameter("contains") }, signal),
    columns: [["Group", row => groupName(row.name)], ["Type", row => row.type], ["State", row => row.state],
      ["Members", row => count(row.members)], ["Partitions", row => count(row.partitions)], ["Lag", row => count(row.lag)]],
    href: row => page.url("group", { group: row.name, topic }),
  }));
}
