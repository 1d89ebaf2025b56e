/** The details of the selected node, or of the selected service. */

import { isAdmin } from "./api.js";
import { bytes, make, rate, seconds, table } from "./dom.js";
import { listingsOf } from "./listing.js";
import { Log } from "./log.js";
import { Placement } from "./placement.js";
import { STATES } from "./sky.js";

const PEERS_MAX = 6;

export class Panel {
  /** `plots` is the element with the selected service's plots. */
  constructor(element, picked, navigation, plots) {
    Object.assign(this, { element, picked, navigation, plots });
    this.links = make("nav", { className: "links", ariaLabel: "Pages of the service" });
    this.shown = "";
    this.problem = make("p", { className: "problem" });
    this.placement = new Placement();
  }

  show(picture, selected) {
    const process = picture.processes.find(each => each.node === selected);
    const service = process?.service ?? selected;
    if (service !== this.service) { this.service = service; this.showLinks(); }
    if (process) this.showProcess(process, picture);
    else if (this.shown !== service) this.showService(service, picture);
    else for (const listing of this.listings) listing.look();
    if (!process) this.showProblem(picture.degraded[service]?.message ?? "");
    this.placement.show(picture.placement?.[service]);
  }

  showLinks() {
    const links = this.navigation.links(this.service);
    this.links.replaceChildren(...links.length ? [make("span", { className: "quiet" }, links.length > 1 ? "Pages:" : "Page:"), ...links] : []);
  }

  showProblem(text) {
    this.problem.textContent = text;
    this.problem.hidden = !text;
  }

  showProcess(process, picture) {
    if (this.shown !== process.node) {
      this.shown = process.node;
      this.facts = make("dl");
      this.peers = make("table");
      this.log?.close();
      this.log = new Log(process.node);
      this.element.replaceChildren(
        make("h2", {}, process.node), this.links, this.problem, this.facts, this.peers,
        ...isAdmin ? [this.log.element] : [],
        make("p", {}, make("button", { type: "button", className: "link", onclick: () => this.picked("service", process.service) },
          `Show the service ${process.service}`)),
      );
    }
    const cut = picture.cuts.filter(([source]) => source === process.node).map(([, target]) => target);
    this.showProblem([process.problem, ...process.notices].filter(Boolean).join(" "));
    const facts = {
      State: STATES[process.state] ?? process.state,
      Health: process.health || "–",
      Role: process.role || "–",
      ...cut.length ? { "Partitioned from": cut.length > 6 ? `${cut.length} processes` : cut.join(", ") } : {},
      ...process.groups ? { "Raft groups": `leads ${process.led} of ${process.groups}` } : {},
      ...process.pid ? {
        ...process.cpu === null ? {} : {
          Requests: `${rate(process.requests)}/s`,
          CPU: `${Math.round(100 * process.cpu)} %`,
          Memory: bytes(process.memory_bytes),
          ...this.diskOf(process),
        },
        Uptime: seconds(process.uptime_s),
        PID: process.pid,
      } : {},
      ...process.endpoints,
    };
    this.facts.replaceChildren(...Object.entries(facts).flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, String(value))]));
    const peers = this.peersOf(process.node, picture.links).map(([name, { sent, heard }]) => [name, `${bytes(sent)}/s`, `${bytes(heard)}/s`]);
    this.peers.replaceChildren(...table(["Peer", "Sent", "Received"], peers).childNodes);
    this.peers.hidden = !peers.length;
  }

  diskOf({ disk: { free, total, kept_free: keptFree } }) {
    if (total === undefined) return {};
    const ends = free < keptFree ? "writes are rejected" : `${bytes(keptFree)} is reserved`;
    return { Disk: `${bytes(free)} of ${bytes(total)} free; ${ends}` };
  }

  /** Returns the peers with the most traffic. */
  peersOf(node, links) {
    const peers = new Map();
    for (const { source, target, bytes: size } of links) {
      if (source === node) peers.set(target, { sent: 0, heard: 0, ...peers.get(target), sent: size });
      if (target === node) peers.set(source, { sent: 0, heard: 0, ...peers.get(source), heard: size });
    }
    return [...peers].sort(([, one], [, other]) => other.sent + other.heard - one.sent - one.heard).slice(0, PEERS_MAX);
  }

  showService(service, picture) {
    this.shown = service;
    this.listings = [];
    this.log?.close();
    const lists = make("div");
    const heading = make("h2", {}, service, " ", make("small", {}, picture.protocols[service]));
    this.element.replaceChildren(heading, this.links, this.problem, this.plots, this.placement.element, lists);
    const page = picture.processes.find(each => each.service === service)?.endpoints[service];
    if (page?.startsWith("http")) this.element.append(make("p", {}, "Try the routes in the ", make("a", { href: page }, "API explorer"), "."));
    this.fill(lists, service);
  }

  async fill(element, service) {
    try {
      const listings = await listingsOf(service);
      if (this.shown !== service) return;
      this.listings = listings;
      element.replaceChildren(...listings.map(each => each.element));
      for (const listing of listings) listing.refresh();
    } catch (error) {
      element.replaceChildren(make("p", { className: "problem" }, error.message));
    }
  }
}
