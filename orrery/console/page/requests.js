/** The live request log. The console applies the filters to the nodes' whole logs (orrery/console/request_log.py). */

import { follow, isAdmin, isReadOnly } from "./api.js";
import { displayLogged } from "./bytes.js";
import { Detail } from "./detail.js";
import { clock, count, make, seconds } from "./dom.js";
import { filterBar } from "./forms.js";
import { DataList, workspace } from "./list.js";
import { RequestFaults } from "./request_faults.js";
import { RequestSummary } from "./request_summary.js";
import { withTabLock } from "./streams.js";

const KEPT_MAX = 1000;
const RETRY_MS = 1000;
const HIDDEN_MINUTES_MAX = 10;  // Recording slows the nodes down, so a forgotten tab must not continue it.
const POINTER_HOLD_MS = 1500;  // The rows stay in place after the pointer has moved, so that a click hits the intended one.
const PREVIEW_CHARACTERS_MAX = 120;
const NAMED_NODES_MAX = 4;
const OUTCOME_CLASSES = { partial: "warning", rejected: "warning", denied: "bad", failed: "bad", cancelled: "quiet", received: "quiet" };
const FILTERS = [
  { name: "pattern", label: "PROTOCOL:OPERATION:RESOURCE", placeholder: "redis:SET*:cart:*" },
  { name: "contains", label: "Contains", placeholder: "resource, user, node or error" },
  { name: "errors", label: "Only errors and faults", type: "checkbox" },
  { name: "messages", label: "Record error messages", type: "checkbox", title: "Error messages can quote values from a request." },
  { name: "summary", label: "Summary", type: "checkbox", title: "Groups the requests by statement or key pattern, and marks N+1 loops." },
  { name: "no_polling", label: "Exclude polling", type: "checkbox" },
];

const timeOf = entry => entry.ends_stream ? entry.time + entry.duration_s : entry.time;
const formatTime = atS => `${clock(atS)}.${String(Math.floor(atS * 1000) % 1000).padStart(3, "0")}`;
const resourcesOf = entry => [...entry.resources.map(displayLogged), ...entry.has_more_resources ? ["…"] : []];

function resourcesCell(entry) {
  const text = resourcesOf(entry).join(", ");
  return make("bdi", { className: "resources" }, text.length > PREVIEW_CHARACTERS_MAX ? `${text.slice(0, PREVIEW_CHARACTERS_MAX)}…` : text);
}

function outcomeCell({ outcome, code, status, fault }) {
  const cause = code || (status >= 400 ? `status ${status}` : "");
  return make("span", {}, make("bdi", { className: `outcome ${OUTCOME_CLASSES[outcome] ?? ""}` }, cause ? `${outcome}: ${displayLogged(cause)}` : outcome),
    ...fault ? [" ", make("span", { className: "injected" }, `injected ${fault}`)] : []);
}

function factsOf(entry) {
  return [
    ["Time", new Date(entry.time * 1000).toLocaleDateString("en-CA") + ` ${formatTime(entry.time)}`],
    ["Resources", entry.resources.length && make("ol", {}, ...resourcesOf(entry).map(each => make("li", {}, make("bdi", { className: "resources" }, each))))],
    ["Statement", entry.statement?.text && make("bdi", { className: "resources" }, displayLogged(entry.statement.text))],
    ["Outcome", entry.outcome + (entry.ends_stream ? " (end of the stream)" : "")], ["HTTP status", entry.status], ["Code", displayLogged(entry.code)],
    ["Denial", displayLogged(entry.denial)], ["Message", entry.message], ["Warning", entry.warning], ["Injected fault", entry.fault],
    ["Duration", seconds(entry.duration_s)], ["Access", entry.access], ["Node", entry.node], ["Client", entry.connection], ["User", displayLogged(entry.user)], ["Trace ID", entry.trace_id || entry.statement?.trace_id],
  ].filter(([, value]) => value);
}

class RequestsPage {
  constructor(page, rules) {
    /** `entries` are the latest matching ones, newest first. `shown` is their state at the list's last update. */
    Object.assign(this, { page, entries: [], shown: [], isPaused: false, pointerMs: -Infinity });
    this.state = make("p", { className: "quiet state" });
    this.problem = make("p", { className: "problem", role: "alert" });
    this.ruleProblem = make("p", { className: "problem", role: "alert" });
    this.faults = new RequestFaults(rules, text => {
      this.ruleProblem.textContent = text;
      if (text) this.ruleProblem.scrollIntoView({ block: "nearest" });
    });
    const emptyList = {
      empty: "No requests yet. Run your application with `orrery run --console`, or with the variables of `orrery env`.",
      isFiltered: () => ["pattern", "contains", "errors"].some(name => page.parameter(name)),
    };
    this.summary = new RequestSummary(page, emptyList);
    this.list = new DataList(page, {
      ...emptyList,
      label: "Requests",
      load: part => this.part(part),
      columns: [["Time", row => formatTime(timeOf(row))], ["Request", row => `${row.protocol}:${row.operation}`], ["Resources", resourcesCell],
        ["Outcome", outcomeCell], ["Duration", row => seconds(row.duration_s)], ["Node", row => row.node],
        ["Fault rule", row => make("span", { className: "actions" }, ...this.faults.buttons(row, "Fail", "Other…"))]],
      id: row => row.id,
      selection: "request",
      onSelect: () => this.detail.refresh(),
    });
    this.list.body.onpointermove = () => { this.pointerMs = performance.now(); };
    this.detail = new Detail(page, "request", id => this.details(id));
    this.pause = make("button", { type: "button", onclick: () => this.setPaused(!this.isPaused) }, "Pause");
    this.filters = filterBar(page, FILTERS, () => this.follow(), this.pause);
    this.workspace = workspace(this.list, this.detail);
    page.element.append(this.filters, this.problem, this.ruleProblem, this.state, this.workspace, this.summary.element);
    document.addEventListener("visibilitychange", () => this.limitHiddenTime(), { signal: page.signal });
    page.signal.addEventListener("abort", () => this.hiding?.abort());
    this.limitHiddenTime();
  }

  /** Lets one hidden tab read for HIDDEN_MINUTES_MAX, and stops the others at once. A tab continues once it is visible. */
  limitHiddenTime() {
    this.hiding?.abort();
    if (document.hidden) {
      const { signal } = this.hiding = new AbortController();
      withTabLock("hidden requests", isGranted => new Promise(release => {
        if (signal.aborted) return release();
        const timer = setTimeout(() => { this.following.abort(); release(); }, isGranted ? HIDDEN_MINUTES_MAX * 60_000 : 0);
        signal.onabort = () => { clearTimeout(timer); release(); };
      }));
    } else if (this.following?.signal.aborted) {
      this.wasInterrupted = true;
      this.follow();
    }
  }

  /** Returns a `ListPage`. Paging pauses the list, because new entries would move the rows between the pages. */
  part({ cursor, limit }) {
    if (cursor) this.setPaused(true);
    const start = Number(cursor), end = start + limit;
    const note = this.isCut ? `Only the latest ${count(this.shown.length)} are kept; a filter finds earlier ones.` : "";
    return { rows: this.shown.slice(start, end), next: end < this.shown.length ? String(end) : "", note };
  }

  details(id) {
    const entry = this.shown.find(each => each.id === id);
    const close = make("button", { type: "button", onclick: () => this.list.select("") }, "Close");
    if (!entry) return { title: "The request is not among the latest ones that match the filters.", actions: [close] };
    const lacksMessage = ["warning", "bad"].includes(OUTCOME_CLASSES[entry.outcome]) && !(entry.message || entry.denial || entry.fault || this.page.parameter("messages"));
    return {
      title: `${entry.protocol}:${entry.operation}`,
      facts: factsOf(entry),
      actions: [...this.faults.buttons(entry, "Fail for 1 minute", "Other fault…"), close],
      content: lacksMessage ? [make("p", { className: "quiet" }, "To see the error's message, select “Record error messages” and repeat the request.")] : [],
    };
  }

  setPaused(isPaused) {
    this.isPaused = isPaused;
    this.pause.textContent = isPaused ? "Resume" : "Pause";
    if (!isPaused) this.showLatest();
    this.showState();
  }

  showLatest() {
    this.shown = this.entries;
    this.list.restart();
    if (this.unshownSummary) this.summary.show(...this.unshownSummary);
    this.unshownSummary = null;
  }

  showState() {
    const missing = this.missingNodes ?? [];
    this.state.textContent = [
      this.isPaused ? "The list is paused, and the nodes still record." : "The nodes record while this page is open, which turns off their fast paths.",
      missing.length && `The requests of ${missing.length > NAMED_NODES_MAX ? `${missing.length} nodes` : missing.join(", ")} are missing: down or not responding.`,
      this.wasInterrupted && "Requests can be missing, because the recording stopped while this tab was hidden.",
      this.overwritten && `${count(this.overwritten)} requests were overwritten before they were read.`,
    ].filter(Boolean).join(" ");
  }

  /** Reads the log with the URL's filters, and reconnects until they change or the user leaves. */
  async follow() {
    this.following?.abort();
    const signal = AbortSignal.any([this.page.signal, (this.following = new AbortController()).signal]);
    const query = new URLSearchParams(FILTERS.map(({ name }) => [name, this.page.parameter(name)]).filter(([, value]) => value));
    Object.assign(this, { entries: [], isCut: false, unshownSummary: null });
    this.workspace.hidden = query.has("summary");
    this.summary.element.replaceChildren();
    this.filters.querySelector("[name=no_polling]").disabled = !query.has("summary");
    let isFirst = true;
    this.list.element.ariaBusy = true;
    while (!signal.aborted) {
      try {
        if (!this.faults.faults.size) await this.faults.load(signal);
        this.overwritten = 0;  // A new stream counts from the start of each log.
        await follow(`api/requests?${query}`, (_, batch) => {
          if (signal.aborted) return;
          this.receive(batch, isFirst);
          isFirst = false;
        }, signal);
      } catch (error) {
        if (signal.aborted) return;
        this.problem.textContent = error instanceof TypeError ? "The console is unreachable." : error.message;
        this.state.textContent = "";
        if (isFirst) { this.list.setRows([]); this.list.element.hidden = true; }
        if (error.status < 500) return;
      }
      await new Promise(done => setTimeout(done, RETRY_MS));
    }
  }

  /** Adds a `RequestBatch`. After a reconnection, it repeats earlier entries. */
  receive({ entries, omitted, overwritten, missing_nodes: missingNodes, summary }, isFirst) {
    if (summary) this.unshownSummary = [summary, omitted];
    const known = new Set(this.entries.map(each => each.id));
    const added = Object.entries(entries).filter(([id]) => !known.has(id)).map(([id, entry]) => ({ ...entry, id }));
    this.isCut ||= omitted > 0 || known.size + added.length > KEPT_MAX;
    this.overwritten += overwritten;
    if (added.length) this.entries = [...added, ...this.entries].sort((one, other) => timeOf(other) - timeOf(one)).slice(0, KEPT_MAX);
    // A node that has returned can have further operations. If the request fails, their entries have no buttons.
    if (missingNodes.length < this.missingNodes?.length) this.faults.load(this.page.signal).catch(() => {});
    this.missingNodes = missingNodes;
    this.problem.textContent = "";
    this.list.element.hidden = false;
    const isHeld = this.isPaused || performance.now() < this.pointerMs + POINTER_HOLD_MS;
    const hasChanged = this.shown !== this.entries || this.unshownSummary;
    if (isFirst || (!isHeld && hasChanged)) this.showLatest();
    if (isFirst && this.detail.id === undefined) this.detail.refresh();
    this.showState();
  }
}

/** Fills the page. `rules` is the `Rules` of rules.js. */
export function showRequests(page, rules) {
  if (isAdmin) return new RequestsPage(page, rules).follow();
  const { login, passwords } = document.body.dataset;
  page.element.append(make("p", { className: "problem" },
    isReadOnly ? "This console is read-only, and cannot read the request log. Run `orrery requests --admin HOST:PORT,...` instead."
      : login || passwords ? "The request log names keys, so it requires a login with the admin permission for the console."
        : "The request log names keys, so it requires the console key. Open the full URL that `orrery up` prints."));
}
