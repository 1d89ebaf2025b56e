/** Lists the queues with their message counts. */

import { count, make, seconds } from "../../dom.js";
import { DataList } from "../../list.js";
import { showSearchableList, STATES } from "./parts.js";

export default function show(page) {
  const link = queue => queue && !page.isReader ? make("a", { href: page.url("messages", { queue }) }, queue) : queue;
  showSearchableList(page, "", "Name contains", new DataList(page, {
    label: "Queues",
    empty: "There are no queues. Create one with `orrery broker queue create NAME` or `aws sqs create-queue --queue-name NAME`.",
    load: (part, signal) => page.call("queues", { ...part, contains: page.parameter("contains") }, signal),
    columns: [["Queue", row => row.name], ["Type", row => row.fifo ? "FIFO" : "Standard"],
      ...Object.entries(STATES).map(([state, name]) => [name, row => count(row[state])]),
      ["Oldest ready", row => row.ready === "0" ? "" : seconds(row.oldest_ms / 1000)],
      ["Dead-letter queue", row => link(row.settings.dead_letter_queue)]],
    href: row => !page.isReader && page.url("messages", { queue: row.name }),
  }));
}
