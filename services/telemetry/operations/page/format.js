/** Formatting of times, services and attributes. Text from applications only ever becomes a text node. */

import { make } from "../../dom.js";
import { isStackTrace, stackTrace } from "./stack.js";

export const COLORS = ["#2f8fb5", "#c98a1b", "#3f9d66", "#9a6fd0", "#d0699b", "#2aa6a0", "#8a9a2b", "#6481e0", "#a9795a", "#7d8b99"];
const colorByService = new Map();

export const text = (value, className = "") => make("bdi", { className }, value);
export const empty = (...children) => make("p", { className: "empty" }, ...children);
export const plural = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** Compares two times in nanoseconds, which exceed the precision of a Number. */
export const compareNs = (one, other) => Number(BigInt(one) - BigInt(other));

export function duration(ns) {
  const [unit, size] = [["s", 1e9], ["ms", 1e6], ["µs", 1e3]].find(([, each]) => Math.abs(ns) >= each) ?? ["ns", 1];
  return Number(ns) === 0 ? "0" : `${Number((ns / size).toPrecision(3))} ${unit}`;
}

/** Returns the local time with milliseconds, and with the date unless it is today. */
export function time(ns) {
  const date = new Date(Number(BigInt(ns) / 1_000_000n));
  const day = date.toDateString() === new Date().toDateString() ? "" : `${date.toLocaleDateString("sv")} `;
  const clock = `${date.toTimeString().slice(0, 8)}.${String(date.getMilliseconds()).padStart(3, "0")}`;
  return make("time", { title: date.toISOString() }, day + clock);
}

/** Sets the element's `--color` to the service's color. Colors are assigned in order of appearance. */
export function colored(element, service) {
  if (!colorByService.has(service)) colorByService.set(service, COLORS[colorByService.size % COLORS.length]);
  element.style.setProperty("--color", colorByService.get(service));
  return element;
}

export const serviceTag = service => colored(text(service, "tag"), service);

export const severityClass = log => log.severity_number >= 17 ? "bad" : log.severity_number >= 13 ? "warning" : "quiet";

/** Returns a definition list. `render(key, value)` returns the node for a value. */
export function attributeList(attributes, render = (key, value) => text(value)) {
  return make("dl", {}, ...Object.entries(attributes).sort(([one], [other]) => one.localeCompare(other))
    .flatMap(([key, value]) => [make("dt", {}, text(key)), make("dd", {}, isStackTrace(key, value) ? stackTrace(value) : render(key, value))]));
}

export const setupHint = signal => empty(`No ${signal} in this time range. To send some, run `, make("code", {}, 'eval "$(orrery env)"'),
  " and start an application that uses an OpenTelemetry SDK.");
