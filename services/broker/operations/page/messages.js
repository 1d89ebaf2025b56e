/** Shows a queue's messages without receiving them, and sends, redrives and purges messages. */

import { displayText, parseBytes } from "../../bytes.js";
import { breadcrumbs, Detail } from "../../detail.js";
import { count, make } from "../../dom.js";
import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { previewValue, valueField, valueViewer } from "../../value.js";
import { headerSection, headersField, parseHeaders, presentFacts, STATES, timeText } from "./parts.js";

export const parent = "queues";

const MOVE_POLL_MS = 500;
const DEADLINES = { ready: "Expires", leased: "In flight until", delayed: "Delayed until", behind: "Delayed until", dead: "Retained until" };
const MOVE_FAILURES = {
  CouldNotDetermineMessageSource: "a message was sent directly to this queue, so it has no source queue",
  NonExistentQueue: "the destination queue no longer exists",
  AccessDenied: "a write grant on a source queue is missing",
};

function moveText({ status, moved, total, failure, started_ms: startedMs }) {
  const cause = failure ? `: ${MOVE_FAILURES[failure] ?? failure}` : "";
  return `Redrive of ${timeText(startedMs).slice(0, 19)} UTC ${status.toLowerCase()}, ${count(moved)} of ${count(total)} moved${cause}.`;
}

function messageFacts(message) {
  return presentFacts({
    State: STATES[message.state], Reason: displayText(message.reason), "Receive count": count(message.deliveries),
    "Sent (UTC)": timeText(message.sent_ms), "First received": timeText(message.first_received_ms),
    [DEADLINES[message.state]]: timeText(message.deadline_ms), "SQS message ID": message.sqs_message_id,
    Group: displayText(message.group), "Deduplication ID": displayText(message.deduplication_id), Priority: message.priority || "",
    "Source queue": message.source_queue, Sender: message.sender, "Trace header": displayText(message.trace_header),
  });
}

function sendDialog(page, { name: queue, fifo, settings }, onSent) {
  const apis = [["sqs", "SQS: rejects what SendMessage rejects"], ["grpc", "gRPC: any bytes, ordered groups and deduplication"]];
  const fields = [
    valueField("", { name: "body", label: "Body" }),
    headersField("Attributes"),
    { name: "group", label: fifo ? "Message group ID" : "Message group (optional)", required: fifo },
    { name: "deduplication", label: `Deduplication ID (${fifo ? "optional with content-based deduplication" : "optional, gRPC only"}): a repeated ID adds no message` },
    ...fifo ? [] : [
      { name: "delay", label: "Delay in seconds", type: "number", min: 0, placeholder: "the queue's default" },
      // Both APIs serve every queue. SQS's CreateQueue sets `drop_expired`, which is off by default in gRPC.
      { name: "api", label: "Send as", options: apis, value: settings.drop_expired ? "sqs" : "grpc" },
    ],
  ];
  return editDialog(`Send to ${queue}`, "Send", fields, async ({ body, headers, group, deduplication, delay = "", api = "sqs_fifo" }) => {
    onSent(await page.call("send", {
      queue, body, headers: parseHeaders(headers), api, group, deduplication_id: deduplication, delay_s: delay === "" ? null : Number(delay),
    }));
  });
}

export default function show(page) {
  const queue = page.parameter("queue");
  const list = new DataList(page, {
    label: "Messages",
    get empty() {
      return page.parameter("state") ? "No message is in this state." : "There are no messages. Press Send, or send some with an SQS client.";
    },
    load: (part, signal) =>
      page.call("messages", { ...part, queue, contains: parseBytes(page.parameter("contains")), state: page.parameter("state") }, signal),
    columns: [["ID", row => row.id], ["State", row => STATES[row.state]], ["Sent (UTC)", row => timeText(row.sent_ms)],
      ["Receives", row => count(row.deliveries)], ["Group", row => displayText(row.group)], ["Body", row => previewValue(row.body)]],
    id: row => row.id,
    selection: "message",
    onSelect: () => detail.refresh(),
  });
  const detail = new Detail(page, "message", async (id, signal) => {
    const message = await page.call("message", { queue, id }, signal);
    const redrive = changeButton("Redrive", () => change("Redrive", `Return message ${id} to ${queue}?`, "redrive", { ids: [id] }, "Its receive count is reset."));
    return {
      title: `Message ${id}`,
      facts: messageFacts(message),
      actions: [...message.state === "dead" ? [redrive] : [], make("button", { type: "button", onclick: () => list.select("") }, "Close")],
      content: [...headerSection("Attributes", message), make("h3", {}, "Body"), valueViewer(message.body)],
    };
  });

  async function change(verb, question, call, parameters, text) {
    if (!await confirmChange(verb, question, () => page.call(call, { queue, ...parameters }), text)) return;
    list.select("");
    restart();
  }
  let described, timer, latest;
  const summary = make("p", { className: "quiet summary", role: "status" });
  const send = changeButton("Send", () => sendDialog(page, described, id => { list.select(id); list.refresh(); describeQueue(); }));
  const always = [
    send,
    changeButton("Redrive to source", () => change("Redrive", `Move all messages of ${queue} back to their source queues?`, "move", {},
      "Each message returns to the queue that dead-lettered it.")),
    changeButton("Purge", () => change("Purge", `Delete all messages of ${queue}?`, "purge", {},
      `This includes messages in flight${described.dead === "0" ? "" : ", but not dead letters"}. It cannot be undone.`)),
  ];
  const forDeadLetters = [
    changeButton("Redrive dead letters", () => change("Redrive", `Return all dead letters to ${queue}?`, "redrive", {}, "Their receive counts are reset.")),
    changeButton("Purge dead letters", () => change("Purge", `Delete all dead letters of ${queue}?`, "purge", { dead: true })),
  ];
  for (const button of [...always, ...forDeadLetters]) button.hidden = true;

  /** Shows the counts and the buttons that apply. It repeats while a redrive is running. */
  async function describeQueue() {
    clearTimeout(timer);
    const request = latest = page.call("queue", { queue }, page.signal).catch(error => error), found = await request;
    if (request !== latest || page.signal.aborted) return;
    const wasMoving = described?.move_tasks[0]?.status === "RUNNING";
    if (found instanceof Error) {
      summary.textContent = described ? found.message : "";  // The list reports a missing queue or grant.
      if (wasMoving) timer = setTimeout(describeQueue, MOVE_POLL_MS);
      return;
    }
    const [task] = found.move_tasks, hasNewTask = described && task?.started_ms !== described.move_tasks[0]?.started_ms;
    described = found;
    const counts = Object.entries(STATES).map(([state, name]) => `${name}: ${count(found[state])}.`);
    summary.textContent = [found.fifo ? "FIFO queue." : "", ...counts, task ? moveText(task) : ""].join(" ").trim();
    for (const button of always) button.hidden = false;
    for (const button of forDeadLetters) button.hidden = found.dead === "0";
    if (task?.status === "RUNNING") timer = setTimeout(describeQueue, MOVE_POLL_MS);
    else if (wasMoving || hasNewTask) list.restart();
  }
  function restart() {
    list.restart();
    detail.refresh();
    describeQueue();
  }
  const filters = filterBar(page, [{ name: "contains", label: "Body, attribute or SQS ID contains" },
    { name: "state", label: "State", options: [["", "All"], ...Object.entries(STATES)] }], restart, ...always, ...forDeadLetters);
  page.element.append(breadcrumbs(["Queues", page.url("queues")], [displayText(queue)]), summary, filters, workspace(list, detail));
  restart();
}
