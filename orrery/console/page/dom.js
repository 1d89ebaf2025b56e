/** Creates elements and formats numbers. Data from the cluster is always inserted as text, never as markup. */

import { displayed } from "./long_text.js";

const SVG = "http://www.w3.org/2000/svg";

export function make(tag, properties = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  for (const child of children) element.append(typeof child === "string" ? displayed(child) : child);
  return element;
}

/** Returns the children that display a message, in which text between backticks is code. */
export const withCode = message => message.split(/`([^`]+)`/).map((part, at) => at % 2 ? make("code", {}, part) : part);

export function table(heads, rows) {
  return make("table", {}, make("thead", {}, make("tr", {}, ...heads.map(head => make("th", { scope: "col" }, head)))),
    make("tbody", {}, ...rows.map(row => make("tr", {}, ...row.map(cell => make("td", {}, make("bdi", {}, String(cell))))))));
}

export function draw(tag, attributes = {}, ...children) {
  const element = document.createElementNS(SVG, tag);
  set(element, attributes);
  element.append(...children);
  return element;
}

export function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
}

export const count = new Intl.NumberFormat("en", { maximumFractionDigits: 0 }).format;

export function rate(value) {
  return value === null || value === undefined ? "–" : value >= 10 || value === 0 ? count(value) : value.toFixed(1);
}

export function bytes(size) {
  const units = ["B", "KB", "MB", "GB", "TB"];
  let unit = 0;
  while (size >= 1000 && unit < units.length - 1) { size /= 1000; unit += 1; }
  return `${size >= 100 || unit === 0 ? Math.round(size) : size.toFixed(1)} ${units[unit]}`;
}

export function seconds(value) {
  if (value === null || value === undefined) return "–";
  if (value < 0.001) return `${Math.round(value * 1e6)} µs`;
  if (value < 1) return `${(value * 1000).toFixed(value < 0.01 ? 1 : 0)} ms`;
  if (value < 90) return `${value.toFixed(value < 10 ? 1 : 0)} s`;
  if (value < 5400) return `${Math.round(value / 60)} min`;
  return value < 129600 ? `${Math.round(value / 3600)} h` : `${Math.round(value / 86400)} d`;
}

export const clock = atS => new Date(atS * 1000).toLocaleTimeString("en-GB");
