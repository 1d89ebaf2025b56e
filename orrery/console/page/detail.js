/** The detail view of the data pages. It shows the item that a parameter of the URL names. */

import { make } from "./dom.js";

/** Returns a list of names and values. `facts` is an object or an array of pairs. */
export function factList(facts) {
  return make("dl", {}, ...(Array.isArray(facts) ? facts : Object.entries(facts))
    .flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value instanceof Node ? value : make("bdi", {}, String(value)))]));
}

/** Returns the path to the current item. Each step is `[text, URL]`, and the last has no URL. */
export function breadcrumbs(...steps) {
  return make("nav", { className: "breadcrumbs", ariaLabel: "Location" },
    ...steps.map(([text, href]) => make(href ? "a" : "span", href ? { href } : {}, make("bdi", {}, text))));
}

export class Detail {
  /** `load(id, signal)` returns `{ title, facts, actions, content }`, of which the last two are arrays of elements. */
  constructor(page, selection, load) {
    Object.assign(this, { page, selection, load });
    this.element = make("section", { className: "data-detail", ariaLabel: "Details", hidden: true });
  }

  async refresh() {
    this.loading?.abort();
    const signal = AbortSignal.any([this.page.signal, (this.loading = new AbortController()).signal]);
    const id = this.page.parameter(this.selection);
    this.element.hidden = id === "";
    if (id !== this.id) this.element.replaceChildren();  // The buttons of the previous item must not remain.
    // Another parameter, such as an object's version, can select what the buttons change.
    // They keep their place and the focus, which the attribute `disabled` would take.
    for (const button of location.search === this.search ? [] : this.element.querySelectorAll(":scope > .toolbar button")) {
      Object.assign(button, { onclick: null, ariaDisabled: true });
    }
    [this.id, this.search] = [id, location.search];
    if (id === "") return;
    this.element.ariaBusy = true;
    let children;
    try {
      const { title, facts = {}, actions = [], content = [] } = await this.load(id, signal);
      children = [make("h2", {}, make("bdi", {}, title)), make("div", { className: "toolbar" }, ...actions), factList(facts), ...content];
    } catch (error) {
      children = [make("p", { className: "problem", role: "alert" }, error.message)];
    }
    if (signal.aborted) return;
    const focused = this.element.contains(document.activeElement) ? document.activeElement.textContent : null;
    this.element.replaceChildren(...children);
    [...this.element.querySelectorAll("button")].find(each => each.textContent === focused)?.focus({ preventScroll: true });
    this.element.ariaBusy = false;
  }
}
