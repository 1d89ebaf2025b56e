/** Browses, searches, follows and produces a topic's records. */

import { parseBytes } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { count, make } from "../../dom.js";
import { changeButton, editDialog, filterBar } from "../../forms.js";
import { DataList, PAGE_ROWS, workspace } from "../../list.js";
import { previewValue, valueField, valueViewer } from "../../value.js";
import { headerSection, headersField, parseHeaders, pause, presentFacts, quiet, timeText, topicHeading } from "./parts.js";

export const parent = "topics";

const FOLLOW_MS = 1000, NOT_FOUND = 404;
const FILTERS = [
  { name: "partition", label: "Partition", type: "number", min: 0, placeholder: "all" },
  { name: "order", label: "Order", options: [["", "Newest first"], ["oldest", "Oldest first"]] },
  { name: "offset", label: "From offset", type: "text", inputMode: "numeric", size: 9 },
  { name: "time", label: "From time (UTC)", type: "text", placeholder: "YYYY-MM-DD hh:mm:ss", size: 23 },
  { name: "key", label: "Key contains" },
  { name: "value", label: "Value contains" },
  { name: "header", label: "Header contains", placeholder: "name=value" },
  { name: "follow", label: "Follow", type: "checkbox" },
];
const SEEK_FIELDS = ["order", "offset", "time"];

const recordId = row => `${row.partition}-${row.offset}`;
const markerName = record => `${record.transaction === "committed" ? "commit" : "abort"} marker`;

function parseDigits(text, name) {
  if (!/^\d{0,18}$/.test(text)) throw new Error(`The ${name} must be a whole number that is not negative.`);
  return text;
}

/** Returns the milliseconds of a time as the list shows it, of which the last parts may be omitted. */
function parseTime(text) {
  const [, date, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)Z?)?$/.exec(text) ?? [];
  const ms = Date.parse(`${date}T${time}Z`);
  if (!date || Number.isNaN(ms)) throw new Error("The time must have the form YYYY-MM-DD hh:mm:ss.");
  return ms;
}

/** Returns the parameters of the call `records`. Following always starts at the newest record. */
function searchParameters(page) {
  const [partition, order, offset, time] = ["partition", ...SEEK_FIELDS].map(name => page.parameter(name).trim());
  const seek = page.parameter("follow") ? {}
    : { newest_first: !order, offset: parseDigits(offset, "offset"), timestamp_ms: time ? parseTime(time) : null };
  return {
    topic: page.parameter("topic"), partition: partition ? Number(parseDigits(partition, "partition")) : null, ...seek,
    ...Object.fromEntries(["key", "value", "header"].map(name => [name, parseBytes(page.parameter(name))])),
  };
}

function valueCell(row) {
  if (row.error) return make("span", { className: "problem" }, row.error);
  if (row.control) return quiet(markerName(row));
  const state = ["open", "aborted"].includes(row.transaction) ? [make("span", { className: "problem" }, `${row.transaction} transaction`), " "] : [];
  return make("span", {}, ...state, row.value ? make("bdi", {}, previewValue(row.value)) : quiet("tombstone"));
}

function describe(record) {
  const title = `Partition ${record.partition}, offset ${record.offset}`;
  if (record.error) return { title, content: [valueCell(record)] };
  const section = (name, value, absent) => [make("h3", {}, name), value ? valueViewer(value) : make("p", { className: "quiet" }, absent)];
  return {
    title,
    facts: presentFacts({
      "Time (UTC)": timeText(record.timestamp_ms), Compression: record.compression, "Producer ID": record.producer_id === "-1" ? "" : record.producer_id,
      Transaction: record.transaction, "Control record": record.control ? markerName(record) : "",
    }),
    content: [...headerSection("Headers", record), ...section("Key", record.key, "The key is null."),
      ...section("Value", record.value, "The value is null: the record is a tombstone.")],
  };
}

function produceDialog(page, onProduced) {
  const topic = page.parameter("topic");
  return editDialog(`Produce to ${topic}`, "Produce", [
    { name: "key", label: "Key: empty for none; \\xNN is one byte" },
    valueField(),
    { name: "tombstone", label: "Tombstone: send a null value", type: "checkbox" },
    headersField("Headers"),
    { name: "partition", label: "Partition", type: "number", min: 0, value: page.parameter("partition"), placeholder: "chosen by the partitioner" },
    { name: "partitioner", label: "Partitioner", options: [["murmur2", "murmur2 (Java, kafka-python)"], ["crc32", "CRC-32 (librdkafka, confluent-kafka, kcat)"]] },
  ], async ({ key, value, tombstone, headers, partition, partitioner }) => {
    if (tombstone && value) throw new Error("A tombstone has no value. Clear the value or the check box.");
    onProduced(await page.call("produce", {
      topic, key: key ? parseBytes(key) : null, value: tombstone ? null : value, headers: parseHeaders(headers),
      partition: partition ? Number(partition) : partitioner,
    }));
  });
}

const fingerprint = row => JSON.stringify([row.offset, row.timestamp_ms, row.producer_id, row.key, row.value]);

/** Returns whether the topic still has a record that it had earlier. */
async function hasRecord(page, topic, record, signal) {
  const { rows } = await page.call("records", { topic, partition: record.partition, offset: record.offset, limit: 1 }, signal);
  return rows.length > 0 && fingerprint(rows[0]) === fingerprint(record);
}

/** Keeps the newest matches in the list until `signal` aborts. Each poll searches back to the end of the previous one.
 *
 *  The offsets of a topic that was created again start at 0. The search therefore restarts when `anchor`, a record
 *  that was read before those offsets, no longer exists. */
async function follow(page, list, signal) {
  let rows = [], startOffsets = {}, isCut = false, anchor;
  const showRows = (status, shown = rows) => list.show([""], shown, "", status, false);
  showRows("Following…");
  while (!signal.aborted) {
    try {
      const filters = searchParameters(page), { topic, partition } = filters;
      if (!anchor || !await hasRecord(page, topic, anchor, signal)) {
        [anchor] = (await page.call("records", { topic, partition, limit: 1 }, signal)).rows;
        [rows, startOffsets, isCut] = [[], {}, false];
      }
      const search = { ...filters, start_offsets: startOffsets }, found = [];
      let cursor = "", endOffsets, scanned = 0;
      do {
        const part = await page.call("records", { ...search, cursor, limit: PAGE_ROWS - found.length }, signal);
        signal.throwIfAborted();
        found.push(...part.rows);
        endOffsets ??= part.end_offsets;
        cursor = part.next;
        scanned += part.scanned;
        if (cursor && found.length < PAGE_ROWS) showRows(`Searching… ${count(scanned)} read`, found.length ? found : rows);
      } while (cursor && found.length < PAGE_ROWS);
      // A partition that got its first record during the search is also in the next one.
      const ids = new Set(found.map(recordId)), all = [...found, ...rows.filter(row => !ids.has(recordId(row)))];
      isCut ||= cursor !== "" || all.length > PAGE_ROWS;
      rows = all.slice(0, PAGE_ROWS);
      startOffsets = { ...startOffsets, ...endOffsets };
      const status = isCut ? `Following. Only the newest ${PAGE_ROWS} records are shown.` : "Following. New records appear at the top.";
      if (found.length || rows.length !== list.rows.length || list.status.textContent !== status || list.problem.textContent) showRows(status);
    } catch (error) {
      if (signal.aborted) return;
      if (error.status === NOT_FOUND) {
        [anchor, rows] = [undefined, []];
        showRows("");
      }
      list.problem.textContent = error.message;
    }
    await pause(FOLLOW_MS);
  }
}

export default function show(page) {
  const topic = page.parameter("topic");
  const list = new DataList(page, {
    label: "Records",
    empty: "There are no records. Press Produce, or write some with a Kafka client.",
    load: (part, signal) => page.call("records", { ...part, ...searchParameters(page) }, signal),
    columns: [["Offset", row => row.offset], ["Partition", row => row.partition], ["Time (UTC)", row => timeText(row.timestamp_ms)],
      ["Key", row => row.key && !row.control ? previewValue(row.key) : ""], ["Value", valueCell], ["Headers", row => row.header_count || ""]],
    id: !page.isReader && recordId,
    selection: "record",
    onSelect: () => detail.refresh(),
  });
  const detail = new Detail(page, "record", async (id, signal) => {
    const [partition, offset] = id.split("-");
    const close = make("button", { type: "button", onclick: () => list.select("") }, "Close");
    return { ...describe(await page.call("record", { topic, partition: Number(partition), offset }, signal)), actions: [close] };
  });

  let following;
  function restart() {
    const isFollowing = page.parameter("follow") !== "";
    following?.abort();
    for (const name of SEEK_FIELDS) filters.elements[name].disabled = isFollowing;
    if (!isFollowing) return list.restart();
    list.cancel();
    following = new AbortController();
    return follow(page, list, AbortSignal.any([page.signal, following.signal]));
  }
  const produce = changeButton("Produce", () => produceDialog(page, written => {
    list.select(recordId(written));
    if (!page.parameter("follow")) list.restart();
  }));
  const filters = filterBar(page, FILTERS, restart, produce);
  page.element.append(topicHeading(page), page.isReader ? "" : filters, workspace(list, detail));
  restart();
  detail.refresh();
}
