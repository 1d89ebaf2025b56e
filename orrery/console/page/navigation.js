/** The navigation bar: the console's own pages, then the data pages, then each service that has many pages. */

import { get } from "./api.js";
import { make } from "./dom.js";

const GROUP_PAGES_MIN = 3;

export class Navigation {
  /** `ownTitles` has the title of each of the console's own pages, by name. */
  constructor(element, ownTitles) {
    Object.assign(this, { element, titles: { console: ownTitles }, services: [], currentId: null });
    this.draw();
  }

  /** Returns a link to each page of a service. */
  links(service) {
    return Object.entries(this.titles[service] ?? {}).map(([name, title]) => make("a", { href: `?page=${service}/${name}` }, title));
  }

  /** Lists the pages of the services in the cluster. Resolves to whether they have changed. */
  async show(services) {
    if (services.join() === this.requested) return false;
    this.requested = services.join();
    try {
      Object.assign(this.titles, await get("api/pages"));
    } catch {
      this.requested = undefined;  // The next snapshot retries.
      return false;
    }
    if (services.join() !== this.requested) return false;
    this.services = services;
    this.draw();
    return true;
  }

  draw() {
    const links = this.services.map(service => this.links(service));
    const groups = [[make("a", { href: "?" }, "Cluster"), ...this.links("console")],
      links.filter(own => own.length < GROUP_PAGES_MIN).flat(), ...links.filter(own => own.length >= GROUP_PAGES_MIN)];
    this.element.replaceChildren(...groups.filter(own => own.length).map(own => make("div", {}, ...own)));
    this.markCurrent(this.currentId);
  }

  /** Marks the link to a page, or to the overview if `id` is null. */
  markCurrent(id) {
    this.currentId = id;
    for (const link of this.element.querySelectorAll("a")) link.ariaCurrent = link.search === (id === null ? "" : `?page=${id}`);
    const current = this.element.querySelector("[aria-current=true]");
    document.title = id !== null && current ? `${current.textContent} · Orrery` : "Orrery";
  }
}
