/** Form controls whose values are the parameters of the page's URL. */

import { make } from "../../dom.js";

const TYPING_MS = 300;
const RANGES = { 300: "5 minutes", 900: "15 minutes", 3600: "1 hour", 21600: "6 hours", 86400: "1 day", 604800: "7 days" };

const TERM = /([\w.-]+)=(?:"([^"]*)"(?!\S)|(.*?)(?=\s+[\w.-]+=|$))|"([^"]*)"(?!\S)|\S+/gs;

/** Splits a search into its `key=value` terms and the remaining text. A value without quotes extends to the next term.
 *  A search without terms is one text, including its spaces and inner quotes. */
export function parseSearch(query) {
  const attributes = [], words = [];
  for (const [term, key, quoted, plain, phrase] of query.trim().matchAll(TERM)) {
    if (key) attributes.push(`${key}=${quoted ?? plain}`);
    else words.push(phrase ?? term);
  }
  return { attributes, text: attributes.length || words.length === 1 ? words.join(" ") : query.trim() };
}

/** A row of filters. It calls `onChange` after it has updated the URL. */
export class Filters {
  constructor(page, onChange) {
    Object.assign(this, { page, onChange });
    this.element = make("form", { className: "filters", onsubmit: event => event.preventDefault() });
    this.chips = make("p", { className: "chips" });
    this.showChips();
  }

  value(name) {
    return this.page.parameters.get(name) ?? "";
  }

  set(changes, options) {
    if (this.page.signal.aborted) return;
    this.page.update({ before: "", ...changes }, options);  // A position in the list applies only to the previous filters.
    for (const [name, value] of Object.entries(changes)) {
      const control = this.element.elements[name];
      if (control?.tagName === "SELECT") this.addOptions(name, [value]);
      if (control && control.value !== value) control.value = value;
    }
    this.showChips();
    this.onChange();
  }

  add(label, control, className = "") {
    this.element.append(make("label", { className }, make("span", {}, label), control));
    return control;
  }

  text(name, label, placeholder = "", className = "wide") {
    const input = make("input", { name, type: "search", value: this.value(name), placeholder, spellcheck: false, autocomplete: "off" });
    let timer;
    input.oninput = () => {
      clearTimeout(timer);
      timer = setTimeout(() => this.set({ [name]: input.value }, { replace: true }), TYPING_MS);
    };
    return this.add(label, input, className);
  }

  /** `options` is a list of `[value, text]`. */
  select(name, label, options, initial = "") {
    const select = make("select", { name, onchange: () => this.set({ [name]: select.value }) },
      ...options.map(([value, text]) => make("option", { value }, text)));
    this.add(label, select);
    this.addOptions(name, [this.value(name) || initial]);
    select.value = this.value(name) || initial;
    return select;
  }

  addOptions(name, values) {
    const select = this.element.elements[name], known = new Set([...select.options].map(option => option.value));
    for (const value of values) if (!known.has(value)) select.append(make("option", { value }, name === "range" ? `${value} s` : value));
  }

  /** Adds the selectors of the service and of its operation. They load the names again when the user is about to open them. */
  service({ withOperation = false } = {}) {
    const select = this.select("service", "Service", [["", "All"]]), operation = withOperation && this.select("operation", "Operation", [["", "All"]]);
    const load = () => this.page.get("/v1/telemetry/services").then(({ services }) => {
      this.addOptions("service", services.map(each => each.name));
      const chosen = services.filter(each => [each.name, ""].includes(this.value("service")));
      if (operation) this.addOptions("operation", [...new Set(chosen.flatMap(each => each.operations))].sort());
    }, () => { /* The page reports errors. */ });
    select.onpointerenter = select.onfocus = load;
    if (operation) {
      operation.onpointerenter = operation.onfocus = load;
      select.onchange = () => {
        operation.length = 1;
        this.set({ service: select.value, operation: "" });
        load();
      };
    }
    load();
  }

  /** Adds the selector of the time range's length. With an initial length of 0, the range can be unlimited. */
  range(initialS) {
    this.initialS = initialS;
    this.select("range", "Time range", [...initialS ? [] : [["", "All"]], ...Object.entries(RANGES)], String(initialS || ""));
  }

  /** Adds the field for the end of the time range, in local time. The URL has it in seconds since the epoch. */
  until() {
    const value = this.endS ? new Date(this.endS * 1000).toLocaleString("sv").replace(" ", "T") : "";
    const input = this.add("Until (default: now)", make("input", { name: "until", type: "datetime-local", step: 1, value }));
    input.onchange = () => this.set({ end: String(Date.parse(input.value) / 1000 || "") }, { replace: true });
  }

  /** The end of the time range, or 0 if it follows the clock. */
  get endS() {
    const endS = Math.floor(this.value("end"));
    return endS > 0 && endS < 1e10 ? endS : 0;
  }

  /** The last nanosecond of the time range, or "". */
  get endNs() {
    return this.endS ? BigInt(this.endS + 1) * 1_000_000_000n - 1n : "";
  }

  get rangeS() {
    const rangeS = Number(this.value("range"));
    return rangeS > 0 && rangeS < 1e9 ? rangeS : this.initialS;
  }

  /** The start of the time range in nanoseconds since the epoch, or "". */
  get startNs() {
    return this.rangeS ? BigInt(Math.max(0, Math.round((this.endS * 1000 || Date.now()) - this.rangeS * 1000))) * 1_000_000n : "";
  }

  live() {
    this.select("live", "Updates", [["", "Live"], ["off", "Paused"]]);
  }

  get isLive() {
    return this.value("live") !== "off";
  }

  /** The attribute filters, each as `key=value`. */
  get attributes() {
    return this.page.parameters.getAll("attribute");
  }

  addAttribute(pair) {
    this.set({ attribute: [...new Set([...this.attributes, pair])] });
  }

  showChips() {
    const chip = (text, changes) =>
      make("button", { type: "button", title: "Remove this filter", onclick: () => this.set(changes) }, make("bdi", {}, text), " ×");
    this.chips.replaceChildren(...this.attributes.map(pair => chip(pair, { attribute: this.attributes.filter(each => each !== pair) })));
    if (this.page.name === "logs" && this.value("trace")) this.chips.append(chip(`trace ${this.value("trace")}`, { trace: "" }));
  }
}
