import "./account.js";
import { get, isAdmin, isReadOnly } from "./api.js";
import { Events } from "./events.js";
import { Faults } from "./faults.js";
import { Navigation } from "./navigation.js";
import { Pages } from "./pages.js";
import { Panel } from "./panel.js";
import { showRequests } from "./requests.js";
import { Rules } from "./rules.js";
import { Services } from "./services.js";
import { Sky, STATES } from "./sky.js";
import { showSnapshots } from "./snapshots.js";
import { followSnapshots } from "./streams.js";

const KEPT_S = 86_400, CLOSE_S = 300, APART_S = 29;  // Samples older than CLOSE_S are downsampled, as in the history file.
const AGAIN_MS = 1000;
const NAMED_MAX = 3;

const at = id => document.getElementById(id);
const verdict = at("verdict"), span = at("span").querySelector("select");
const events = new Events(at("events"));
const lacksAdminRole = "user" in document.body.dataset && !isAdmin;  // Before a login, the page says what it needs.
const ownTitles = isReadOnly ? { requests: "Requests" } : { requests: "Requests", snapshots: "Snapshots" };
const navigation = new Navigation(at("navigation"), lacksAdminRole ? {} : ownTitles);
const rules = new Rules(at("rules"), acted);
const faults = new Faults(at("faults"), acted);
const sky = new Sky(at("sky"), pick);
const services = new Services(at("services"), pick);
const panel = new Panel(at("panel"), pick, navigation, services.plots);
let picture = null, moments = [], selected = "";
const ownPages = new Map([["console/requests", page => showRequests(page, rules)], ["console/snapshots", showSnapshots]]);
const pages = new Pages(navigation, at("page"), events.faults, ownPages, show);

function pick(kind, name) {
  selected = name;
  show();
}

function acted({ command, ok, problem }) {
  events.add(Date.now() / 1000, `$ ${command}${ok ? "" : ` — ${problem}`}`, ok ? "typed" : "typed bad");
}

function show() {
  if (picture === null || pages.isOpen) return;
  selected ||= picture.processes[0].service;
  sky.show(picture, selected);
  services.show(picture, moments, selected, Number(span.value));
  panel.show(picture, selected);
  faults.show(picture, selected);
}

/** Sets the status text only if it has changed, because screen readers announce every update. */
function say(text, isBad) {
  if (verdict.textContent !== text) verdict.textContent = text;
  verdict.className = isBad ? "bad" : "";
}

span.onchange = show;

function summarize() {
  const lost = Object.entries(picture.lacks).filter(([, lack]) => lack).map(([service]) => service);
  const unwell = picture.processes.filter(each => each.state !== "running");
  const troubles = lost.length ? [`Unavailable for writes: ${lost.join(", ")}`] : [];
  if (picture.processes.every(each => each.pid === null)) troubles.splice(0, 1, "No process is running");
  else if (unwell.length > NAMED_MAX) troubles.push(`${unwell.length} of ${picture.processes.length} nodes are unhealthy`);
  else troubles.push(...unwell.map(each => `${each.node} is ${STATES[each.state]}`));
  const degraded = Object.entries(picture.degraded).filter(([service]) => !lost.includes(service));
  if (degraded.length > NAMED_MAX) troubles.push(`${degraded.length} services have missing replicas`);
  else troubles.push(...degraded.map(([service, { available, expected }]) => `${service} has ${available} of ${expected} replicas`));
  if (picture.cuts.length) troubles.push("the network is partitioned");
  if (picture.has_fault_rules) troubles.push("Fault rules are active");
  const healthy = picture.processes.length === 1 ? "The node is healthy." : `All ${picture.processes.length} nodes are healthy.`;
  say(troubles.join(" · ") || healthy, troubles.length > 0);
}

/** Returns the last day's samples: all of the last five minutes, and one per half minute before that. */
function thinned(all) {
  const endS = all.at(-1).at_s;
  let lastS = endS - KEPT_S;
  return all.filter(({ at_s: atS }) => {
    if (atS <= endS - CLOSE_S && atS < lastS + APART_S) return false;
    lastS = atS;
    return true;
  });
}

async function showNavigation(serviceNames) {
  if (await navigation.show([...new Set(serviceNames)]) && picture !== null) panel.showLinks();
}

function heard(name, value) {
  if (name === "moments") moments = value;
  if (name === "changes") events.begin(value);
  if (name !== "picture") return;
  picture = value;
  moments = thinned([...moments, picture.moment]);
  document.body.classList.remove("gone");
  summarize();
  events.compare(picture);
  rules.show(picture);
  showNavigation(picture.processes.map(each => each.service));
  show();
}

// The first snapshot can take seconds, because it waits for nodes that do not respond.
get("api/service-names").then(names => picture === null && showNavigation(names), () => { /* The stream reports errors. */ });

// A hidden tab releases its connection, and stops polling the cluster.
let following = new AbortController();
document.addEventListener("visibilitychange", () => { if (document.hidden) following.abort(); });

for (;;) {
  if (document.hidden) await new Promise(done => document.addEventListener("visibilitychange", done, { once: true }));
  following = new AbortController();
  let why = "The console is unreachable. The cluster may be stopped.";
  try {
    await followSnapshots(heard, following.signal);
  } catch (error) {
    if (following.signal.aborted) continue;
    if (!(error instanceof TypeError)) why = error.message;  // A TypeError means that the connection failed.
  }
  document.body.classList.add("gone");
  say(why, true);
  await new Promise(done => setTimeout(done, AGAIN_MS));
}
