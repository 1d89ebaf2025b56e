/** The summary of the request log. The console computes it as `orrery requests --summary` does (orrery/requests/summary.py). */

import { displayLogged } from "./bytes.js";
import { count, make, seconds } from "./dom.js";
import { DataList } from "./list.js";

const text = value => make("bdi", { className: "resources" }, displayLogged(value));
const TOTALS = [["Count", row => count(row.count)], ["Total", row => seconds(row.total_s)], ["Slowest", row => seconds(row.slowest_s)]];

function requestCell({ request, n_plus_one: loop }) {
  if (!loop) return text(request);
  return make("div", {}, text(request), make("div", { className: "quiet" }, `${count(loop.repetitions)} times after `, text(loop.source)));
}

function noteCell(group) {
  if (group.n_plus_one) return make("span", { className: "outcome warning" }, "N+1");
  return group.is_polling ? "polling" : "";
}

export class RequestSummary {
  /** `emptyList` has the options `empty` and `isFiltered` of a `DataList`. */
  constructor(page, emptyList) {
    const load = name => ({ cursor, limit }) => {
      const rows = this.summary[name];
      const start = Number(cursor);
      const end = start + limit;
      return { rows: rows.slice(start, end), next: end < rows.length ? String(end) : "" };
    };
    this.groups = new DataList(page, { ...emptyList, label: "Groups", load: load("groups"), columns: [...TOTALS, ["Note", noteCell], ["Request", requestCell]] });
    this.traces = new DataList(page, {
      label: "Traces",
      load: load("traces"),
      columns: [...TOTALS, ["Trace ID", row => text(row.trace_id)], ["Most repeated", row => text(`${count(row.most_repeated_count)} × ${row.most_repeated}`)]],
    });
    this.scope = make("p", { className: "quiet scope" });
    this.element = make("div", { className: "request-summary" });
  }

  /** Shows a `Summary`. `omitted` is the number of earlier requests that it does not cover. */
  show(summary, omitted) {
    this.summary = summary;
    this.scope.textContent = [
      `The summary covers ${count(summary.count)} requests.`,
      summary.excluded_polls && `It excludes ${count(summary.excluded_polls)} polls.`,
      omitted && `It omits the ${count(omitted)} earliest requests.`,
    ].filter(Boolean).join(" ");
    if (!this.element.hasChildNodes()) this.element.append(this.scope, this.groups.element, this.traces.element);
    this.traces.element.hidden = !summary.traces.length;
    this.groups.refresh();
    this.traces.refresh();
  }
}
