/** One trace as a waterfall, with its logs between its spans. */

import { make } from "../../dom.js";
import { Filters } from "./controls.js";
import { attributeList, colored, compareNs, duration, empty, plural, serviceTag, severityClass, text, time } from "./format.js";
import { Poller } from "./poller.js";
import { buildRows, matches } from "./tree.js";

const POLL_MS_MIN = 1000, POLL_MS_MAX = 30_000;  // Late spans are likely only at first, so the interval doubles.
const ROWS_PER_PAGE = 1000, INDENT_MAX = 16;

export const parent = "traces";

export default function show(page) {
  const id = (page.parameters.get("id") ?? "").toLowerCase();
  if (!/^[0-9a-f]{1,32}$/.test(id)) {
    page.element.append(empty("The URL has no valid trace ID. ", make("a", { href: page.url("traces") }, "Search for a trace")));
    return;
  }
  const waterfall = new Waterfall(page), poller = new Poller(page);
  page.element.append(waterfall.heading, poller.element, waterfall.element);
  let size = -1, delayMs = POLL_MS_MIN;
  poller.start(async signal => {
    try {
      const trace = await page.get(`/v1/telemetry/traces/${id.padStart(32, "0")}`, {}, signal);
      const isChanged = size !== (size = trace.spans.length + trace.logs.length);
      if (isChanged) waterfall.load(trace);
      delayMs = isChanged ? POLL_MS_MIN : Math.min(2 * delayMs, POLL_MS_MAX);
      return { warnings: trace.warnings, delayMs };
    } catch (error) {
      if (error.status !== 404) throw error;
      return { warnings: [`Trace ${id} was not found. It may have expired, or its spans may not have arrived yet.`], delayMs: 2 * POLL_MS_MIN };
    }
  });
}

class Waterfall {
  constructor(page) {
    this.page = page;
    this.collapsed = new Set();
    this.limit = ROWS_PER_PAGE;
    this.filters = new Filters(page, () => this.draw());
    this.filters.text("q", "Search in this trace", "Span name, attribute or log text");
    this.filters.select("logs", "Logs", [["", "Shown"], ["off", "Hidden"]]);
    this.heading = make("div");
    this.list = make("div", { className: "waterfall" });
    this.details = make("aside", { ariaLabel: "Details" });
    this.element = make("div", { hidden: true }, this.filters.element, make("div", { className: "split" }, this.list, this.details));
  }

  load(trace) {
    const isFirst = !this.trace;
    this.trace = trace;
    this.rows = buildRows(trace);
    // The spans determine the time axis, so that a log with a wrong time does not compress them.
    const timed = trace.spans.length ? this.rows.filter(row => row.span) : this.rows;
    this.startNs = timed.reduce((first, row) => compareNs(row.timeNs, first) < 0 ? row.timeNs : first, timed[0].timeNs);
    this.lengthNs = timed.reduce((end, row) => Math.max(end, this.offsetNs(row.timeNs) + Number(row.span?.duration_ns ?? 0)), 1);
    const root = (this.rows.find(row => row.span && !row.note) ?? timed[0]).span;
    const errors = trace.spans.filter(span => span.status === "error").length;
    this.heading.replaceChildren(make("h2", {}, text(root?.name ?? "Logs without spans")), make("p", { className: "summary quiet" },
      time(this.startNs), text(duration(this.lengthNs)), text(plural(trace.spans.length, "span")),
      errors ? text(plural(errors, "error"), "bad") : "",
      make("a", { href: this.page.url("logs", { trace: trace.trace_id }) }, plural(trace.logs.length, "log")), make("code", {}, trace.trace_id)));
    this.element.hidden = false;
    if (isFirst) {
      const linked = this.rows.findIndex(row => row.span && row.key === this.filters.value("span"));
      this.limit = Math.max(this.limit, linked + 1);
      this.showDetails(this.rows[linked] ?? this.rows.find(row => row.span?.status === "error") ?? this.rows[0]);
    }
    this.draw();
    if (isFirst && this.filters.value("span")) this.list.querySelector(".selected")?.scrollIntoView({ block: "nearest" });
  }

  offsetNs(timeNs) {
    return compareNs(timeNs, this.startNs);
  }

  /** Draws the expanded rows or, during a search, the matching rows and their ancestors. */
  draw() {
    const query = this.filters.value("q").trim().toLowerCase(), included = new Set();
    const rows = this.rows.filter(row => row.span || this.filters.value("logs") !== "off");
    for (const row of rows) {
      row.isMatch = query !== "" && matches(row, query);
      if (row.isMatch) for (let each = row; each && !included.has(each); each = each.parent) included.add(each);
      if (!query && (!row.parent || included.has(row.parent) && !this.collapsed.has(row.parent.key))) included.add(row);
    }
    const visible = rows.filter(row => included.has(row)), found = rows.filter(row => row.isMatch).length;
    const ticks = [0, 1, 2, 3, 4].map(quarter => make("span", {}, duration(this.lengthNs * quarter / 4)));
    this.list.replaceChildren(
      make("div", { className: "ruler" }, make("span", {}, query ? plural(found, "matching row") : "Service and span"), make("span"), make("span", {}, ...ticks)),
      ...visible.slice(0, this.limit).map(row => this.drawRow(row, query)));
    if (!visible.length) this.list.append(empty("No span or log matches."));
    if (visible.length > this.limit) {
      const onclick = () => { this.limit += ROWS_PER_PAGE; this.draw(); };
      this.list.append(make("button", { type: "button", className: "link", onclick }, `Show more (${plural(visible.length - this.limit, "row")} left)`));
    }
  }

  drawRow(row, query) {
    const { span, log } = row, isFailed = span?.status === "error";
    const share = ns => `${Math.min(100, Math.max(0, 100 * ns / this.lengthNs))}%`;
    const mark = make("span", { className: log ? `dot ${severityClass(log)}` : `bar${isFailed ? " failed" : ""}` });
    mark.style.left = share(this.offsetNs(row.timeNs));
    if (span) mark.style.width = share(span.duration_ns);
    const name = make("button", { type: "button", className: "label", title: (span?.name ?? log.body).slice(0, 500) }, ...span
      ? [serviceTag(span.service), text(span.name.slice(0, 500)), isFailed ? text("error", "badge bad") : "", row.note ? text(row.note, "badge warning") : ""]
      : [text(log.severity || "log", `severity ${severityClass(log)}`), text(log.body.slice(0, 500))]);
    const title = make("span", { className: "title" }, row.children.length && !query ? this.toggle(row.key) : make("span", { className: "toggle" }), name);
    title.style.paddingLeft = `${14 * Math.min(row.depth, INDENT_MAX)}px`;
    const element = make("div", { className: `row ${span ? "span" : "record"}` }, title,
      make("span", { className: "took" }, span ? duration(span.duration_ns) : ""), make("span", { className: "track" }, mark));
    element.classList.toggle("match", row.isMatch);
    element.classList.toggle("selected", row.key === this.selected);
    element.onclick = () => {
      this.list.querySelector(".selected")?.classList.remove("selected");
      element.classList.add("selected");
      this.page.update({ span: span && row.key }, { replace: true });
      this.showDetails(row);
    };
    return colored(element, (span ?? log).service);
  }

  toggle(id) {
    const isCollapsed = this.collapsed.has(id);
    const onclick = event => {
      event.stopPropagation();
      if (!this.collapsed.delete(id)) this.collapsed.add(id);
      this.draw();
      [...this.list.querySelectorAll("button.toggle")].find(each => each.value === id)?.focus();
    };
    return make("button", { type: "button", className: "toggle", value: id, ariaLabel: "Children", ariaExpanded: !isCollapsed, onclick }, isCollapsed ? "▸" : "▾");
  }

  showDetails({ span, log, key: rowKey, timeNs }) {
    this.selected = rowKey;
    const search = (key, value) => make("a", {
      href: this.page.url(span ? "traces" : "logs", { attribute: `${key}=${value}` }), title: "Search for this value",
    }, text(value));
    const section = (title, attributes, render) => Object.keys(attributes).length ? [make("h3", {}, text(title)), attributeList(attributes, render)] : [];
    const facts = entries => attributeList(Object.fromEntries(Object.entries(entries).filter(([, value]) => value)));
    const offset = duration(this.offsetNs(timeNs));
    this.details.replaceChildren(...log ? [
      make("h3", {}, "Log record"), make("pre", { dir: "auto" }, log.body), facts({ Service: log.service, Severity: log.severity, Offset: offset }),
      ...section("Attributes", log.attributes, search), ...section("Resource", log.resource, search),
    ] : [
      make("h3", {}, text(span.name)), span.status === "error" ? make("p", { className: "bad" }, text(span.status_message || "Error")) : "",
      facts({ Service: span.service, Kind: span.kind, Offset: offset, Duration: duration(span.duration_ns), "Span ID": span.span_id, "Parent ID": span.parent_span_id, Scope: span.scope }),
      ...section("Attributes", span.attributes, search),
      ...span.events.flatMap(event => [make("h3", {}, "Event ", text(event.name), ` at ${duration(this.offsetNs(event.time_ns))}`), attributeList(event.attributes)]),
      ...span.links.map(link => make("p", {}, make("a", { href: this.page.url("trace", { id: link.trace_id, span: link.span_id }) }, `Linked trace ${link.trace_id}`))),
      ...section("Resource", this.trace.resources[span.resource]?.attributes ?? {}, search),
    ]);
  }
}
