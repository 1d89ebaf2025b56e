/** Shows a consumer group's lag in each partition, and resets its offsets. */

import { displayText } from "../../bytes.js";
import { breadcrumbs } from "../../detail.js";
import { count } from "../../dom.js";
import { changeButton, editDialog } from "../../forms.js";
import { DataList } from "../../list.js";
import { groupName, showSearchableList, timeText } from "./parts.js";

export const parent = "topics";

const RESET_TEXT = "Stop the group's consumers first. When they restart, they read from the new position.";

function resetButton(page, group, list) {
  function reset({ topic, partition, to, offset }) {
    if (to === "offset" && !/^[0-9]{1,18}$/.test(offset)) throw new Error("The offset must be a non-negative integer.");
    if (to !== "offset" && offset !== "") throw new Error("Select Offset as the new position, or clear the offset.");
    const position = to === "offset" ? { to, offset } : { to };
    return page.call("reset_offsets", { group, topic, ...position, partition: partition === "" ? null : Number(partition) });
  }
  return changeButton("Reset offsets", async () => {
    const [first, ...others] = new Set(list.rows.map(row => row.topic));  // Among several topics, the user must choose.
    const fields = [
      { name: "topic", label: "Topic", value: others.length ? "" : first ?? page.parameter("topic"), required: true },
      { name: "partition", label: "Partition", type: "number", min: 0, placeholder: "all" },
      { name: "to", label: "New position", options: [["earliest", "Earliest"], ["latest", "Latest"], ["offset", "Offset"]] },
      { name: "offset", label: "Offset", inputMode: "numeric" },
    ];
    const isReset = await editDialog(`Reset the offsets of ${groupName(group)}`, "Reset", fields, reset, { text: RESET_TEXT, isDestructive: true });
    if (isReset) list.refresh();
  });
}

export default function show(page) {
  const group = page.parameter("group"), topic = page.parameter("topic");
  const list = new DataList(page, {
    label: "Committed offsets",
    load: (part, signal) => page.call("offsets", { ...part, group, topic, contains: page.parameter("contains") }, signal),
    columns: [["Topic", row => row.topic], ["Partition", row => row.partition], ["Committed offset", row => row.offset < 0 ? "none" : row.offset],
      ["Lag", row => count(BigInt(row.lag))], ["Committed (UTC)", row => timeText(row.committed_ms)]],
    // The link opens the records that the group will read next.
    href: row => !page.isReader && page.url("records", { topic: row.topic, partition: row.partition, order: "oldest", offset: row.offset < 0 ? "" : row.offset }),
  });
  const steps = topic ? [[groupName(group), page.url("group", { group })], [displayText(topic)]] : [[groupName(group)]];
  const title = breadcrumbs(["Consumer groups", page.url("groups")], ...steps);
  showSearchableList(page, title, "Topic contains", list, resetButton(page, group, list));
}
