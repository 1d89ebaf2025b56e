/** Live logs, newest first. A click on a value filters by it. */

import { make } from "../../dom.js";
import { Filters, parseSearch } from "./controls.js";
import { attributeList, empty, serviceTag, setupHint, severityClass, text, time } from "./format.js";
import { after, Poller } from "./poller.js";

const BATCH = 200, ROWS_MAX = 1000, INLINE_ATTRIBUTES_MAX = 6, INLINE_CHARACTERS_MAX = 60;
const POLL_MS = 400;
const SEVERITIES = ["trace", "debug", "info", "warn", "error", "fatal"];

export default function show(page) {
  const filters = new Filters(page, search), poller = new Poller(page);
  const list = make("ol", { className: "records" }), footer = make("div", {}, empty("Loading…"));
  filters.text("q", "Search", "Text, followed by key=value terms");
  filters.service();
  filters.select("severity", "Minimum severity", [["", "Any"], ...SEVERITIES.map(each => [each, each])]);
  filters.range(0);
  filters.until();
  filters.live();
  page.element.append(filters.element, filters.chips, poller.element, list, footer);
  search();

  /** Shows the newest records, or those before the cursor in the URL. Only the newest are followed. */
  function search() {
    const { text: words, attributes } = parseSearch(filters.value("q"));
    const request = {
      text: words, service: filters.value("service"), min_severity: filters.value("severity"),
      trace_id: filters.value("trace"), attributes: [...filters.attributes, ...attributes], before: filters.value("before"),
      start_ns: filters.startNs, end_ns: filters.endNs,
    };
    const isFiltered = Object.values(request).flat().some(Boolean);
    const pageButton = (label, before) => make("button", { type: "button", onclick: () => { filters.set({ before: before() }); scrollTo(0, 0); } }, label);
    let cursor = "", hasOlder = false;
    poller.start(async signal => {
      const found = await page.get("/v1/telemetry/logs", { ...request, limit: BATCH, ...after(cursor) }, signal);
      if (!cursor) list.replaceChildren();
      // A record that arrives late is inserted at its time. One that precedes a full list is on an older page.
      if (!cursor) hasOlder = found.has_older;
      for (const log of found.logs) {
        let next = list.firstChild;
        while (next && BigInt(next.dataset.timeNs) > BigInt(log.time_ns)) next = next.nextSibling;
        if (next || !cursor || !hasOlder) list.insertBefore(drawRecord(log), next);
      }
      hasOlder ||= list.children.length > ROWS_MAX;
      while (list.children.length > ROWS_MAX) list.lastChild.remove();
      if (!cursor || found.logs.length) {
        footer.replaceChildren(list.children.length ? "" : isFiltered ? empty("No logs match these filters.") : setupHint("logs"),
          make("p", { className: "pages" }, request.before ? pageButton("Newest", () => "") : "", " ",
            hasOlder ? pageButton("Older", () => list.lastChild.dataset.cursor) : ""));
      }
      // A full response means that the list has fallen behind, so the next request starts at the newest records.
      cursor = cursor && found.logs.length >= BATCH ? "" : found.cursor;
      return { warnings: found.warnings, delayMs: filters.isLive && !request.before ? POLL_MS : undefined };
    }, () => { list.replaceChildren(); footer.replaceChildren(); });
  }

  function drawRecord(log) {
    const filterButton = (onclick, ...children) => make("button", { type: "button", className: "value", title: "Filter by this value", onclick }, ...children);
    const attribute = (key, value, label = value) => filterButton(() => filters.addAttribute(`${key}=${value}`), text(label));
    const severity = text(log.severity, `severity ${severityClass(log)}`);
    const inline = Object.entries(log.attributes).filter(([, value]) => value.length <= INLINE_CHARACTERS_MAX && !value.includes("\n")).slice(0, INLINE_ATTRIBUTES_MAX);
    const details = make("div", { className: "details", hidden: true });
    const toggle = make("button", { type: "button", className: "name", ariaExpanded: false }, time(log.time_ns));
    toggle.onclick = () => {
      details.hidden = !details.hidden;
      toggle.ariaExpanded = !details.hidden;
      details.replaceChildren(make("pre", { dir: "auto" }, log.body), attributeList({ ...log.resource, ...log.attributes }, attribute));
    };
    const row = make("li", {}, toggle,
      SEVERITIES.includes(log.severity) ? filterButton(() => filters.set({ severity: log.severity }), severity) : severity,
      filterButton(() => filters.set({ service: log.service }), serviceTag(log.service)),
      make("span", { className: "body" }, text(log.body.length > 500 ? `${log.body.slice(0, 500)}…` : log.body),
        ...inline.map(([key, value]) => attribute(key, value, `${key}=${value}`))),
      log.trace_id ? make("a", { href: page.url("trace", { id: log.trace_id, span: log.span_id }), title: "Open the trace" }, log.trace_id.slice(0, 8)) : make("span"),
      details);
    row.dataset.cursor = log.cursor;
    row.dataset.timeNs = log.time_ns;
    return row;
  }
}
