/** One tile per service with its current metrics, and the plots of the selected service. */

import { draw, make, rate, seconds, set } from "./dom.js";

const SHOWN_S_MIN = 60;  // The minimum time span of a plot. The span grows with the available data.
const WIDTH = 300, HEIGHT = 40;
const GAP_S = 75;  // Samples that are further apart are not connected by a line.
const COLUMNS_MAX = 7;

const perSecond = value => `${rate(value)}/s`;

export class Services {
  constructor(element, picked) {
    this.element = element;
    this.picked = picked;
    this.parts = new Map();
    this.requests = new Plot("requests", perSecond, 1);
    this.errors = new Plot("errors", perSecond, 1);
    this.latency = new Plot("p95", seconds, 0.001);
    this.errors.element.classList.add("errors");
    this.plots = make("div", { className: "plots" }, this.requests.element, this.errors.element, this.latency.element);
  }

  /** Shows the samples of the last `spanS` seconds. */
  show(picture, moments, selected, spanS) {
    const services = [...new Set(picture.processes.map(each => each.service))];
    if (services.join() !== [...this.parts.keys()].join()) this.build(services);
    for (const [service, { button, requests, note }] of this.parts) {
      const errors = picture.moment.errors?.[service], latencyS = picture.moment.latency_s[service];
      button.setAttribute("aria-pressed", service === selected);
      requests.show(moments, moment => moment.requests[service], spanS);
      Object.assign(note, errors ? { textContent: `${rate(errors)} err/s`, className: "bad", title: "Failed requests per second" }
        : { textContent: latencyS === undefined ? "" : seconds(latencyS), className: "quiet", title: "95th percentile of the latency" });
    }
    this.requests.show(moments, moment => moment.requests[selected], spanS);
    this.errors.show(moments, moment => moment.errors?.[selected], spanS);
    this.latency.show(moments, moment => moment.latency_s[selected], spanS);
  }

  build(services) {
    this.parts = new Map(services.map(service => {
      const requests = new Plot("requests", perSecond, 1), note = make("span");
      const button = make("button", { type: "button", className: "service", onclick: () => this.picked("service", service) },
        make("b", {}, service), make("span", { className: "figures" }, requests.now, note), requests.svg);
      return [service, { button, requests, note }];
    }));
    this.element.style.setProperty("--columns", Math.ceil(services.length / Math.ceil(services.length / COLUMNS_MAX)));
    this.element.replaceChildren(...[...this.parts.values()].map(part => part.button));
  }
}

/** Returns the smallest of 1, 2 or 5 times a power of ten that is at least `value`. */
function roundedUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 5, 10].find(factor => unit * factor >= value * 0.999);
}

class Plot {
  /** `write` formats a value with its unit. The vertical axis reaches at least `topMin`. */
  constructor(name, write, topMin) {
    this.topMin = topMin;
    this.topLabel = make("span");
    this.startLabel = make("span");
    this.write = write;
    this.points = [];
    this.now = make("span", { className: "now" });
    this.line = draw("path", { class: "line" });
    this.area = draw("path", { class: "area" });
    this.svg = draw("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true }, this.area, this.line);
    this.svg.onpointermove = event => this.svg.parentNode === this.element && this.point(event.offsetX / this.svg.clientWidth);
    this.svg.onpointerleave = () => this.point(null);
    this.element = make("span", { className: "plot" }, make("small", {}, name), this.now,
      make("span", { className: "axis y" }, this.topLabel, make("span", {}, "0")), this.svg,
      make("span", { className: "axis x" }, this.startLabel, make("span", {}, "now")));
  }

  /** The vertical axis runs from zero to a round number above the highest value. */
  show(moments, valueOf, spanS) {
    this.end = moments.at(-1)?.at_s ?? 0;
    this.span = Math.min(spanS, Math.max(SHOWN_S_MIN, this.end - (moments[0]?.at_s ?? 0)));
    this.points = moments.map(each => [each.at_s, valueOf(each)]).filter(([atS]) => atS >= this.end - this.span);
    const top = roundedUp(Math.max(...this.points.map(([, value]) => value ?? 0), this.topMin));
    this.topLabel.textContent = this.write(top).replace(".0", "").replace(/,000,000(?=\/)/, "M").replace(/,000(?=\/)/, "k");
    this.startLabel.textContent = `−${seconds(this.span)}`;
    const parts = [];
    let before = -Infinity;
    for (const [atS, value] of this.points) {
      if (value === undefined) continue;
      const x = (WIDTH * (1 - (this.end - atS) / this.span)).toFixed(1), y = (HEIGHT - 2 - (HEIGHT - 4) * value / top).toFixed(1);
      if (atS - before > GAP_S) parts.push([]);
      parts.at(-1).push([x, y]);
      before = atS;
    }
    const shapes = parts.map(part => part.map(point => point.join(" ")).join("L"));
    set(this.line, { d: shapes.map(shape => `M${shape}`).join("") });
    set(this.area, {
      d: parts.map((part, index) => `M${part[0][0]} ${HEIGHT}L${shapes[index]}L${part.at(-1)[0]} ${HEIGHT}Z`).join(""),
    });
    this.point(this.pointed ?? null);
  }

  /** Shows the value at the pointer's position, given as a fraction of the width, or else the latest value. */
  point(share) {
    this.pointed = share;
    const atS = this.end - this.span * (1 - share);
    const nearest = share === null ? this.points.at(-1)
      : this.points.reduce((best, each) => Math.abs(each[0] - atS) < Math.abs(best[0] - atS) ? each : best, [Infinity, undefined]);
    this.now.textContent = this.write(nearest?.[1]) + (share === null ? "" : `, ${Math.round(this.end - nearest[0])} s ago`);
  }
}
