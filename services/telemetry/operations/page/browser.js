/** Lists the metrics, and builds a PromQL expression from choices. */

import { make } from "../../dom.js";
import { filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { Filters } from "./controls.js";

const RATE_WINDOW = "[5m]", LABEL_VALUES_MAX = 1000;
const FUNCTIONS = [["value", "Value"], ["rate", "Rate per second"], ["0.5", "Median"], ["0.95", "95th percentile"], ["0.99", "99th percentile"]];
const AGGREGATIONS = [["none", "None"], ["sum", "Sum"], ["avg", "Average"], ["min", "Minimum"], ["max", "Maximum"]];
const CLASSIC_NAME = /^[a-z_]\w*$/i, KEYWORD = /^(?:inf|nan|on|ignoring|bool|atan2|group_left|group_right)$/i;
const SERIES_SUFFIX = /_(?:total|bucket|sum|count)$/;

export const BUILDER_PARAMETERS = ["metric", "function", "aggregate", "by", "label", "value"];

const labelName = name => CLASSIC_NAME.test(name) && !KEYWORD.test(name) ? name : JSON.stringify(name);

function selector(metric, matchers = []) {
  const isPlain = labelName(metric) === metric, all = isPlain ? matchers : [JSON.stringify(metric), ...matchers];
  return `${isPlain ? metric : ""}${all.length ? `{${all.join(", ")}}` : ""}`;
}

/** Returns the expression for the choices in the page's URL. With `isCumulative`, it uses totals in place of rates. */
export function buildExpression(page, { isCumulative = false } = {}) {
  const [metric, chosen, aggregate, by, label, value] = BUILDER_PARAMETERS.map(name => page.parameter(name));
  const series = selector(metric, label && value ? [`${labelName(label)}=${JSON.stringify(value)}`] : []);
  const rate = isCumulative ? series : `rate(${series}${RATE_WINDOW})`, groups = by ? [labelName(by)] : [];
  const combine = (operator, labels, inner) => `${operator}${labels.length ? ` by (${labels.join(", ")}) ` : ""}(${inner})`;
  if (Number(chosen)) return `histogram_quantile(${Number(chosen)}, ${combine("sum", [...metric.endsWith("_bucket") ? ["le"] : [], ...groups], rate)})`;
  const inner = chosen === "rate" ? rate : series, operator = AGGREGATIONS.slice(1).find(([name]) => name === aggregate)?.[0];
  return operator || by ? combine(operator ?? "sum", groups, inner) : inner;
}

/** Returns the function that suits a metric. The names of metrics without metadata follow Prometheus's conventions. */
function defaultFunction({ name, type }) {
  if (name.endsWith("_bucket") || (type === "histogram" && !SERIES_SUFFIX.test(name))) return "0.95";
  return type === "counter" || (type !== "gauge" && SERIES_SUFFIX.test(name)) ? "rate" : "value";
}

/** Returns the searchable list of all metrics. */
export function metricList(page) {
  let metrics, note;
  async function loadMetrics(signal) {
    const [names, { data }] = await Promise.all(["label/__name__/values", "metadata"].map(path => page.get(`/api/v1/${path}`, {}, signal)));
    note = names.warnings?.length ? `The list may be incomplete: ${names.warnings.join("; ")}.` : "";
    const families = new Map(Object.entries(data));
    return names.data.map(name => ({ name, ...(families.get(name) ?? families.get(name.replace(SERIES_SUFFIX, "")))?.[0] }));
  }
  const list = new DataList(page, {
    label: "Metrics",
    empty: 'There are no metrics. To send some, run `eval "$(orrery env)"` and start an application that uses an OpenTelemetry SDK.',
    async load({ cursor, limit }, signal) {
      if (!cursor) metrics = await loadMetrics(signal);
      const words = page.parameter("find").toLowerCase().split(/\s+/), start = Number(cursor);
      const found = metrics.filter(({ name, help = "" }) => words.every(word => `${name} ${help}`.toLowerCase().includes(word)));
      return { rows: found.slice(start, start + limit), next: start + limit < found.length ? String(start + limit) : "", note };
    },
    columns: [["Metric", row => row.name], ["Type", row => row.type], ["Description", row => row.help]],
    href: row => page.url("metrics", { metric: row.name, function: defaultFunction(row), range: page.parameter("range") }),
  });
  list.restart();
  return make("div", { className: "browser" }, filterBar(page, [{ name: "find", label: "Find a metric" }], () => list.restart()), list.element);
}

/** Returns the choices for the metric in the page's URL. */
export function expressionBuilder(page, onChange) {
  const filters = new Filters(page, () => { loadValues(); onChange(); }), match = { "match[]": selector(page.parameter("metric")) };
  const note = make("span", { className: "problem", role: "status" }), report = error => { if (!page.signal.aborted) note.textContent = error.message; };
  filters.select("function", "Show", FUNCTIONS, "value");
  filters.select("aggregate", "Aggregation", AGGREGATIONS, "none");
  filters.select("by", "Group by", [["", "Nothing"]]);
  const labels = filters.select("label", "Filter by", [["", "Nothing"]]), values = filters.select("value", "Equal to", [["", "Any"]]);
  labels.onchange = () => {
    values.length = 1;
    filters.set({ label: labels.value, value: "" });
  };
  async function loadValues() {
    const label = filters.value("label");
    values.disabled = !label;
    note.textContent = "";
    if (!label) return;
    // Prometheus escapes a name in a path as `U__`, with `_HEX_` for each character that is no letter or digit.
    const escaped = `U__${label.replace(/[^a-z0-9]/giu, each => each === "_" ? "__" : `_${each.codePointAt(0).toString(16)}_`)}`;
    const { data = [] } = await page.get(`/api/v1/label/${escaped}/values`, { ...match, limit: LABEL_VALUES_MAX + 1 }).catch(report) ?? {};
    if (label !== filters.value("label")) return;
    filters.addOptions("value", data.slice(0, LABEL_VALUES_MAX));
    if (data.length > LABEL_VALUES_MAX) note.textContent = `Only ${LABEL_VALUES_MAX} values are listed. Edit the expression to use another.`;
  }
  page.get("/api/v1/labels", match).then(({ data }) => {
    for (const name of ["by", "label"]) filters.addOptions(name, data.filter(each => each !== "__name__"));
  }, report);
  loadValues();
  filters.element.append(note);
  return filters.element;
}
