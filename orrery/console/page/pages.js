/** Navigation between the overview and the pages that services add (plugin/pages.py).
 *
 *  The URL of a page is `?page=SERVICE/NAME`, followed by the page's own parameters. The default export of its module is
 *  a function that takes a `Page` and fills `page.element`. Data pages are built from list.js, detail.js, value.js and
 *  forms.js, as services/kv/operations/page/keys.js is. A page that is not in the navigation bar exports `parent`, the
 *  name of the page whose link is marked instead. */

import { get, getBlob, post } from "./api.js";
import { make } from "./dom.js";

const PAGE_ID = /^([a-z0-9_]+)\/([a-z0-9_]+)$/;

/** The console's interface for one visit to a page. */
class Page {
  constructor(service, name, signal, faults) {
    /** `signal` aborts when the user leaves the page. `faults` is the live list that events.js describes. */
    Object.assign(this, { service, name, signal, faults });
    /** Whether the user may run only the calls that are `for_readers`. A page then offers no others. */
    this.isReader = "reader" in document.body.dataset;
    this.element = make("div", { className: `${service} ${name}` });
    this.parameters = new URLSearchParams(location.search);
    this.parameters.delete("page");
  }

  /** Returns a parameter of the URL, or "". */
  parameter(name) {
    return this.parameters.get(name) ?? "";
  }

  /** Runs one of the service's calls (plugin/page_calls.py), and returns its result. A `Download` is a Blob. Throws as `get` does. */
  async call(name, parameters = {}, signal = undefined) {
    const response = await post(`api/calls/${this.service}/${name}`, parameters, signal);
    return response.headers.get("content-type") === "application/json" ? response.json() : response.blob();
  }

  /** Sends a GET request to the service and returns the JSON response. Throws an Error, with `status` if there was a response. */
  get(path, parameters = {}, signal = this.signal) {
    return get(`api/services/${this.service}${path}?${encode(parameters)}`, signal);
  }

  /** Like `get`, but returns the response's bytes as a Blob of the media type `type`. */
  async getBlob(path, type = "application/octet-stream") {
    return new Blob([await getBlob(`api/services/${this.service}${path}`, this.signal)], { type });
  }

  /** Returns the URL of one of the service's pages. */
  url(name, parameters = {}) {
    return [`?page=${this.service}/${name}`, encode(parameters)].filter(Boolean).join("&");
  }

  /** Changes parameters in the URL without reloading the page. An empty value removes the parameter. */
  update(changes, { replace = false } = {}) {
    if (this.signal.aborted) return;  // A late response must not change the URL of the next page.
    const kept = Object.fromEntries([...this.parameters.keys()].map(key => [key, this.parameters.getAll(key)]));
    const query = encode({ ...kept, ...changes });
    if (query === String(this.parameters)) return;
    this.parameters = new URLSearchParams(query);
    history[replace ? "replaceState" : "pushState"](null, "", this.url(this.name, { ...kept, ...changes }));
  }
}

/** Returns a query string without the empty values. An array repeats its parameter. */
function encode(parameters) {
  const pairs = Object.entries(parameters).flatMap(([key, value]) => [value].flat().map(each => [key, each ?? ""]));
  return String(new URLSearchParams(pairs.filter(([, value]) => value !== "")));
}

export class Pages {
  /** Calls `onChange` after the user navigates. `own` maps the IDs of the console's own pages to their functions. */
  constructor(navigation, element, faults, own, onChange) {
    Object.assign(this, { navigation, element, faults, own });
    this.styles = new Map();
    const route = () => { this.route(); onChange(); };
    addEventListener("popstate", route);
    document.addEventListener("click", event => {
      const target = event.target.closest("a")?.getAttribute("href");
      if (!target?.startsWith("?") || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
      event.preventDefault();
      history.pushState(null, "", target === "?" ? location.pathname : target);
      scrollTo(0, 0);
      route();
    });
    this.route();
  }

  async route() {
    this.visit?.abort();
    const { signal } = this.visit = new AbortController();
    this.id = new URLSearchParams(location.search).get("page");
    this.isOpen = this.id !== null;
    document.body.classList.toggle("has-page", this.isOpen);
    this.element.hidden = !this.isOpen;
    this.element.replaceChildren();
    this.navigation.markCurrent(this.id);
    if (!this.isOpen) return;
    const [, service, name] = PAGE_ID.exec(this.id) ?? [];
    const module = service && !this.own.has(this.id) ? await this.load(service, name) : null;
    if (signal.aborted) return;
    if (module?.parent) this.navigation.markCurrent(`${service}/${module.parent}`);
    const show = this.own.get(this.id) ?? module?.default;
    if (!show) {
      this.element.append(make("p", { className: "problem" }, `The page ${this.id} does not exist or could not be loaded.`));
      return;
    }
    const page = new Page(service, name, signal, this.faults);
    this.element.append(page.element);
    show(page);
  }

  /** Returns a page's module once its style sheet has loaded, or null if the module cannot be loaded. */
  async load(service, name) {
    if (!this.styles.has(service)) {
      this.styles.set(service, new Promise(done =>
        document.head.append(make("link", { rel: "stylesheet", href: `pages/${service}/style.css`, onload: done, onerror: done }))));
    }
    const module = await import(`./pages/${service}/${name}.js`).catch(() => null);
    await this.styles.get(service);
    return module;
  }
}
