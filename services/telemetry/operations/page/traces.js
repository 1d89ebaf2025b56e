/** The live, searchable list of traces. */

import { make } from "../../dom.js";
import { Filters, parseSearch } from "./controls.js";
import { colored, compareNs, duration, empty, serviceTag, setupHint, text, time } from "./format.js";
import { after, Poller } from "./poller.js";

const TRACES_MAX = 100, SERVICES_MAX = 5;
const POLL_MS = 400;
const RELOAD_MS = 15_000;  // A full search removes expired traces and counts late spans that do not match the filters.
const TRACE_ID = /^[0-9a-f]{32}$/i;

export default function show(page) {
  const filters = new Filters(page, search), poller = new Poller(page), results = make("div", { className: "listing" }, empty("Loading…"));
  const pages = make("p", { className: "pages" });
  filters.text("q", "Search", "Text, key=value or a trace ID");
  filters.service({ withOperation: true });
  filters.select("status", "Status", [["", "Any"], ["error", "Error"]]);
  for (const [name, label] of [["min_ms", "Min. duration (ms)"], ["max_ms", "Max. duration (ms)"]]) {
    Object.assign(filters.text(name, label, "", "number"), { type: "number", min: 0, step: "any" });
  }
  filters.range(3600);
  filters.until();
  filters.live();
  page.element.append(filters.element, filters.chips, poller.element, results, pages);
  search();

  /** Shows the newest traces, or an older page. The URL has the cursor of each page up to that one. */
  function search() {
    pages.replaceChildren();
    const query = filters.value("q").trim(), { text: words, attributes } = parseSearch(query);
    if (TRACE_ID.test(query)) {
      poller.stop();
      results.replaceChildren(empty(make("a", { href: page.url("trace", { id: query.toLowerCase() }) }, `Open trace ${query}`)));
      return;
    }
    const request = {
      service: filters.value("service"), operation: filters.value("operation"), status: filters.value("status"), text: words,
      attributes: [...filters.attributes, ...attributes], end_ns: filters.endNs,
      min_duration_ns: Math.round(filters.value("min_ms") * 1e6) || "", max_duration_ns: Math.round(filters.value("max_ms") * 1e6) || "",
    };
    const isFiltered = Object.values(request).flat().some(Boolean);
    const cursors = page.parameters.getAll("before"), before = cursors.at(-1);
    const load = (position, signal) => page.get("/v1/telemetry/traces", { ...request, start_ns: filters.startNs, limit: TRACES_MAX, ...position }, signal);
    let traces = [], cursor = "", olderCursor = "", loadedMs = 0, drawn = "";
    const turn = chosen => { filters.set({ before: chosen }); results.scrollTop = 0; scrollTo(0, 0); };
    const previous = make("button", { type: "button", disabled: !before, onclick: () => turn(cursors.slice(0, -1)) }, "Previous");
    const next = make("button", { type: "button", disabled: true }, "Next");
    next.onclick = async () => {
      try {
        // The first page has no cursor after new traces have moved its end.
        const older = olderCursor || (await load({})).older_cursor;
        if (older && next.isConnected) turn([...cursors, older]);
      } catch (error) {
        poller.report(error.message);
      }
    };
    if (before) pages.append(previous, " ", next);
    poller.start(async signal => {
      if (performance.now() - loadedMs > RELOAD_MS) cursor = "";
      const found = await load({ before, ...after(cursor) }, signal);
      if (!cursor || found.traces.length) olderCursor = found.older_cursor;
      if (!cursor) [traces, loadedMs] = [[], performance.now()];
      // A full response means that the list has fallen behind, so the next request starts at the newest traces.
      cursor = cursor && found.traces.length >= TRACES_MAX ? "" : found.cursor;
      traces = [...new Map([...traces, ...found.traces].map(trace => [trace.trace_id, trace])).values()]
        .sort((one, other) => compareNs(other.start_ns, one.start_ns)).slice(0, TRACES_MAX);
      if (drawn !== (drawn = JSON.stringify(traces))) {
        const focused = results.contains(document.activeElement) && document.activeElement.href;
        results.replaceChildren(traces.length ? traceTable(page, traces) : before ? empty("There are no older traces.")
          : isFiltered ? empty("No traces match these filters.") : setupHint("traces"));
        if (focused) [...results.querySelectorAll("a")].find(link => link.href === focused)?.focus({ preventScroll: true });
      }
      next.disabled = !olderCursor && traces.length < TRACES_MAX;
      if (!next.disabled && !next.isConnected) pages.append(previous, " ", next);
      return { warnings: found.warnings, delayMs: filters.isLive && !before ? POLL_MS : undefined };
    }, () => results.replaceChildren());
  }
}

function traceTable(page, traces) {
  const longestNs = Math.max(1, ...traces.map(trace => Number(trace.duration_ns)));
  const rows = traces.map(trace => {
    const bar = colored(make("span", { className: `bar${trace.error_count ? " failed" : ""}` }), trace.service);
    bar.style.width = `${100 * trace.duration_ns / longestNs}%`;
    const services = [...new Set([trace.service, ...trace.services])];
    return make("tr", {}, ...[
      [time(trace.start_ns)],
      [make("a", { href: page.url("trace", { id: trace.trace_id }) }, text(trace.name || "(unnamed)"))],
      [...services.slice(0, SERVICES_MAX).map(serviceTag), services.length > SERVICES_MAX ? `+${services.length - SERVICES_MAX}` : ""],
      [String(trace.span_count)],
      [trace.error_count ? make("b", { className: "bad" }, String(trace.error_count)) : ""],
      [duration(trace.duration_ns)],
      [bar],
    ].map(cell => make("td", {}, ...cell)));
  });
  const heads = ["Start", "Root span", "Services", "Spans", "Errors", "Duration", ""].map(head => make("th", { scope: "col" }, head));
  return make("table", {}, make("thead", {}, make("tr", {}, ...heads)), make("tbody", {}, ...rows));
}
