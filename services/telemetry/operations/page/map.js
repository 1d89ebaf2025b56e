/** The service map: callers on the left, and the services, databases and queues that they call on the right. */

import { draw, make, table } from "../../dom.js";
import { Filters } from "./controls.js";
import { colored, empty, plural, setupHint } from "./format.js";
import { Poller } from "./poller.js";

const POLL_MS = 5000;
const WIDTH = 150, HEIGHT = 44, COLUMN = 270, ROW = 88, MARGIN = 56;
const EDGES_MAX = 200, NAME_MAX = 18;
const BACKEND = /^(database|queue):([^/]+)\/?(.*)$/s;

export default function show(page) {
  const filters = new Filters(page, load), poller = new Poller(page), results = make("div", {}, empty("Loading…"));
  filters.range(3600);
  page.element.append(filters.element, poller.element, results);
  load();

  function load() {
    let drawn = "";
    poller.start(async signal => {
      const { dependencies, warnings } = await page.get("/v1/telemetry/dependencies", { start_ns: filters.startNs, include_backends: true }, signal);
      const edges = dependencies.sort((one, other) => other.call_count - one.call_count).slice(0, EDGES_MAX);
      if (drawn !== (drawn = JSON.stringify(edges))) {
        results.replaceChildren(...edges.length ? [
          make("div", { className: "graph" }, drawGraph(page, edges)),
          table(["Caller", "Callee", "Calls", "Errors"], edges.map(edge => [edge.parent, edge.child, edge.call_count, edge.error_count])),
        ] : [setupHint("calls between services")]);
      }
      return { warnings: dependencies.length > EDGES_MAX ? [...warnings, `Only the ${EDGES_MAX} busiest edges are shown.`] : warnings, delayMs: POLL_MS };
    });
  }
}

/** Returns the services in columns. A service is to the right of all its callers, except where calls form a cycle. */
function arrange(edges) {
  const names = [...new Set(edges.flatMap(edge => [edge.parent, edge.child]))].sort();
  const callers = name => edges.filter(edge => edge.child === name).map(edge => edge.parent);
  const visited = new Set(), order = [], levels = new Map(), columns = [];
  const visit = name => {
    if (visited.has(name)) return;
    visited.add(name);
    for (const edge of edges) if (edge.parent === name) visit(edge.child);
    order.unshift(name);
  };
  [...names.filter(name => !callers(name).length), ...names].forEach(visit);
  for (const name of order) levels.set(name, Math.max(-1, ...callers(name).map(caller => levels.get(caller) ?? -1)) + 1);
  for (const name of names) (columns[levels.get(name)] ??= []).push(name);
  return columns;
}

function drawGraph(page, edges) {
  const columns = arrange(edges), rows = Math.max(...columns.map(column => column.length));
  const places = new Map(columns.flatMap((column, level) => column.map((name, index) =>
    [name, { x: 2 + level * COLUMN, y: MARGIN + (index + (rows - column.length) / 2) * ROW + HEIGHT / 2 }])));
  const width = (columns.length - 1) * COLUMN + WIDTH + 4, height = (rows - 1) * ROW + HEIGHT + 2 * MARGIN;
  const nodes = [...places].map(([name, place]) => colored(drawNode(page, name, place), name));
  return draw("svg", { width, height, viewBox: `0 0 ${width} ${height}`, "aria-label": "Calls between services" },
    ...edges.map(edge => drawEdge(edge, places.get(edge.parent), places.get(edge.child))), ...nodes);
}

/** A service is a box, a database is a cylinder, and a queue is an arrow. Each is a link to its traces. */
function drawNode(page, name, { x, y }) {
  const [, kind, system, resource] = BACKEND.exec(name) ?? [], top = y - HEIGHT / 2, rim = `a${WIDTH / 2} 6 0 0`;
  const label = (text, shift, attributes) =>
    draw("text", { x: x + WIDTH / 2, y: y + shift, ...attributes }, text.length > NAME_MAX ? `${text.slice(0, NAME_MAX - 1)}…` : text);
  const outline = kind === "database"
    ? `M${x} ${top}${rim} 1 ${WIDTH} 0v${HEIGHT}${rim} 1 ${-WIDTH} 0zM${x + WIDTH} ${top}${rim} 1 ${-WIDTH} 0`
    : `M${x} ${top}h${WIDTH - 14}l14 ${HEIGHT / 2}l-14 ${HEIGHT / 2}H${x}z`;
  const shapes = kind
    ? [draw("path", { d: outline }), label(resource || system, kind === "database" ? 3 : -1), label(resource ? system : kind, kind === "database" ? 19 : 15, { class: "system" })]
    : [draw("rect", { x, y: top, width: WIDTH, height: HEIGHT, rx: 8 }), label(name, 5)];
  const filter = kind ? { q: `"${resource || system}"` } : { service: name };
  return draw("a", { class: kind ?? "", href: page.url("traces", { ...filter, range: page.parameter("range") }) }, draw("title", {}, `Traces of ${name}`), ...shapes);
}

/** An edge that skips columns curves above them, and one that leads back curves below them. */
function drawEdge(edge, from, to) {
  const sign = to.x > from.x ? 1 : -1, shift = sign > 0 ? 0 : 14;
  const bend = sign < 0 ? (from.x - to.x > COLUMN ? 50 : 24) : to.x - from.x > COLUMN ? -70 : 0;
  const x1 = from.x + (sign > 0 ? WIDTH : 0), x2 = to.x + (sign > 0 ? 0 : WIDTH) - 8 * sign, y1 = from.y + shift, y2 = to.y + shift;
  const handle = 45 * sign, label = plural(edge.call_count, "call") + (edge.error_count ? `, ${edge.error_count} failed` : "");
  return draw("g", { class: `edge${edge.error_count ? " failed" : ""}` },
    draw("path", { d: `M${x1} ${y1}C${x1 + handle} ${y1 + bend} ${x2 - handle} ${y2 + bend} ${x2} ${y2}`, "stroke-width": 1 + Math.log10(edge.call_count) / 2 }),
    draw("polygon", { points: `${x2},${y2 - 4} ${x2 + 8 * sign},${y2} ${x2},${y2 + 4}` }),
    draw("text", { x: (x1 + x2) / 2, y: (y1 + y2) / 2 + 0.75 * bend + (sign < 0 ? 13 : -6) }, label));
}
