/** The list of metrics, and the chart of one metric or of a PromQL expression. */

import { clock, make } from "../../dom.js";
import { breadcrumbs } from "../../detail.js";
import { BUILDER_PARAMETERS, buildExpression, expressionBuilder, metricList } from "./browser.js";
import { Chart } from "./chart.js";
import { Filters } from "./controls.js";
import { COLORS, empty, text } from "./format.js";
import { Poller } from "./poller.js";

const POINTS = 300, SERIES_MAX = 50, SUGGESTIONS_MAX = 12;
const POLL_MS_MIN = 2000, POLL_MS_MAX = 60_000;
const EXAMPLE = "sum by (service) (rate(process_cpu_seconds_total[1m]))";

const number = value => Number.isFinite(Number(value)) ? String(Number(Number(value).toPrecision(6))) : value;

function seriesName({ __name__: name = "", ...labels }) {
  const pairs = Object.entries(labels).map(([key, value]) => `${key}=${JSON.stringify(value)}`);
  return pairs.length || !name ? `${name}{${pairs.join(", ")}}` : name;
}

const cumulativeNote = query => make("p", { className: "warning cumulative" },
  "A rate needs two samples within 5 minutes. Until there are two, the chart uses the totals since the application started: ", make("code", {}, query));

export default function show(page) {
  const filters = new Filters(page, run), poller = new Poller(page), hidden = new Set();
  const input = filters.add("PromQL expression", make("input", {
    name: "expr", type: "search", value: filters.value("expr"), spellcheck: false, autocomplete: "off", placeholder: EXAMPLE,
  }), "wide");
  filters.range(900);
  const now = make("button", { type: "button", onclick: () => filters.set({ end: "", range: "900" }) }, "Reset zoom");
  filters.element.append(make("button", { type: "submit" }, "Run"), now);
  const expression = () => page.parameter("metric") ? buildExpression(page) : filters.value("expr");
  filters.element.addEventListener("submit", () => {
    const expr = input.value.trim();
    filters.set(expr === expression() ? {} : { expr, ...Object.fromEntries(BUILDER_PARAMETERS.map(name => [name, ""])) });
  });
  const path = make("div"), builder = page.parameter("metric") ? expressionBuilder(page, run) : make("div");
  const message = make("div"), faultList = make("p", { className: "summary faults" }), legend = make("tbody"), valueHead = make("th", { scope: "col" });
  const chart = new Chart(page.signal, showValues, (startS, endS) =>
    filters.set({ end: String(Math.ceil(endS)), range: String(Math.max(1, Math.ceil(endS - startS))) }));
  const results = make("div", { hidden: true }, chart.element, faultList,
    make("table", { className: "legend" }, make("thead", {}, make("tr", {}, make("th", { scope: "col" }, "Series"), valueHead)), legend));
  page.element.append(path, builder, filters.element, suggestions(page, input), poller.element, message, results);
  let timesS = [], series = [], hovered = null;
  run();

  function run() {
    const query = expression(), metric = page.parameter("metric"), fixedEndS = Number(filters.value("end")) || null;
    const cumulative = metric ? buildExpression(page, { isCumulative: true }) : query;
    if (metric) input.value = query;
    builder.hidden = !metric;
    path.replaceChildren(query ? breadcrumbs(["Metrics", page.url("metrics")], [metric || "Expression"]) : "");
    now.hidden = fixedEndS === null;
    poller.stop();
    poller.report("");
    if (!query) {
      results.hidden = true;
      message.replaceChildren(metricList(page));
      return;
    }
    message.replaceChildren(results.hidden ? empty("Loading…") : "");
    poller.start(async signal => {
      // Aligned steps keep the lines steady between refreshes.
      const step = Math.ceil(filters.rangeS / POINTS), steps = Math.ceil(filters.rangeS / step);
      const end = Math.ceil((fixedEndS ?? Date.now() / 1000) / step) * step, start = end - steps * step;
      const evaluate = each => page.get("/api/v1/query_range", { query: each, start, end, step, limit: SERIES_MAX + 1 }, signal);
      const ofRates = await evaluate(query), isCumulative = !ofRates.data.result.length && cumulative !== query;
      const { data, warnings = [], infos = [] } = isCumulative ? await evaluate(cumulative) : ofRates;
      timesS = Array.from({ length: steps + 1 }, (_, index) => start + index * step);
      series = data.result.slice(0, SERIES_MAX).map(({ metric, values = [], histograms = [] }, index) => {
        // A native histogram is drawn as its number of observations.
        const byTime = new Map([...values, ...histograms.map(([atS, { count }]) => [atS, count])]), texts = timesS.map(atS => byTime.get(atS));
        return { name: seriesName(metric), color: COLORS[index % COLORS.length], texts, values: texts.map(each => Number.isFinite(Number(each)) ? Number(each) : null) };
      });
      results.hidden = !series.length;
      if (series.length) await draw(signal);
      message.replaceChildren(!series.length ? empty("The query returned no series in this time range.") : isCumulative ? cumulativeNote(cumulative) : "");
      const truncated = data.result.length > SERIES_MAX ? [`Only the first ${SERIES_MAX} series are shown. Aggregate them or use topk.`] : [];
      const delayMs = fixedEndS ? undefined : Math.min(POLL_MS_MAX, Math.max(POLL_MS_MIN, step * 1000));
      return { warnings: [...warnings.filter(each => !each.startsWith("results truncated")), ...infos, ...truncated], delayMs };
    }, () => { results.hidden = true; message.replaceChildren(); });
  }

  function draw(signal) {
    const faults = page.faults.filter(fault => fault.atS <= timesS.at(-1) && (fault.endS ?? fault.atS) >= timesS[0]);
    faultList.replaceChildren(...faults.map(fault => text(`${clock(fault.atS)} ${fault.text}`, fault.endS ? "warning" : "bad")));
    const focused = [...legend.querySelectorAll("button")].indexOf(document.activeElement);
    legend.replaceChildren(...series.map(({ name, color }) => {
      const onclick = () => { if (!hidden.delete(name)) hidden.add(name); draw(page.signal); };
      const button = make("button", { type: "button", className: "name", title: "Show or hide this series", ariaPressed: !hidden.has(name), onclick }, text(name, "tag"));
      button.style.setProperty("--color", color);
      return make("tr", {}, make("td", {}, button), make("td"));
    }));
    legend.querySelectorAll("button")[focused]?.focus({ preventScroll: true });
    showValues(hovered);
    return chart.draw(timesS, series.map(each => ({ ...each, isHidden: hidden.has(each.name) })), faults, signal);
  }

  /** Shows the values at one step in the legend, or each series' last value if `index` is null. */
  function showValues(index) {
    hovered = index;
    valueHead.textContent = index === null ? "Last value" : `Value at ${clock(timesS[index])}`;
    series.forEach(({ texts }, row) => {
      legend.rows[row].cells[1].textContent = number((index === null ? texts.findLast(Boolean) : texts[index]) ?? "–");
    });
  }
}

/** Returns a row of metric names that complete the word before the input's cursor. */
function suggestions(page, input) {
  const element = make("p", { className: "chips" });
  let names = [];
  input.onfocus = () => page.get("/api/v1/label/__name__/values").then(({ data }) => { names = data; }, () => { /* Queries report errors. */ });
  input.form.addEventListener("submit", () => element.replaceChildren());
  input.oninput = () => {
    const end = input.selectionStart, word = input.value.slice(0, end).split(/[^\w:]/).at(-1);
    const complete = name => {
      input.setRangeText(name, end - word.length, end, "end");
      element.replaceChildren();
      input.focus();
    };
    element.replaceChildren(...names.filter(name => word.length > 1 && name !== word && name.includes(word)).slice(0, SUGGESTIONS_MAX)
      .map(name => make("button", { type: "button", onclick: () => complete(name) }, text(name))));
  };
  return element;
}
