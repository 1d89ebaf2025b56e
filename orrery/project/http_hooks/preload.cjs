/** Makes Node's `http` and `fetch` use the gateway as their proxy for servers on loopback. */

"use strict";

const http = require("node:http");

const HTTP_PORT = 80;
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
const CLUSTER_PORTS = (process.env._ORRERY_CLUSTER_PORTS ?? "").split(",").map(Number);

/** `host` has brackets if it is an IPv6 address. */
function isProxied(host, port) {
  return LOOPBACK.test(host) && port !== HTTP_PORT && !CLUSTER_PORTS.includes(port);
}

/** Patches the base of axios, got, node-fetch and superagent. */
function patchHttp(proxy) {
  const addRequest = http.Agent.prototype.addRequest;
  const proxyHost = proxy.hostname.replace(/[[\]]/g, "");
  http.Agent.prototype.addRequest = function (request, options, ...rest) {
    const host = options.host?.includes(":") ? `[${options.host}]` : options.host;
    const isPlain = this.protocol === "http:" && !options.socketPath && request.path.startsWith("/");
    // The request line is already fixed if the headers were given as an array, or include Expect.
    if (!isPlain || request.headersSent || !isProxied(host, Number(options.port))) {
      return addRequest.call(this, request, options, ...rest);
    }
    const storeHeader = request._storeHeader;
    // `request.path` must not change, because libraries resolve redirects against it.
    request._storeHeader = function (requestLine, headers) {
      return storeHeader.call(this, requestLine.replace(" /", ` http://${host}:${options.port}/`), headers);
    };
    return addRequest.call(this, request, { ...options, host: proxyHost, port: Number(proxy.port) }, ...rest);
  };
}

function patchFetch(proxy) {
  void globalThis.Headers; // Loads the implementation of `fetch`, which creates the dispatcher.
  const dispatcher = globalThis[Symbol.for("undici.globalDispatcher.1")];
  if (!dispatcher) return;
  const dispatch = dispatcher.dispatch;
  dispatcher.dispatch = function (options, handler) {
    const url = new URL(options.origin);
    const headers = options.headers ?? {};
    const isPlain = url.protocol === "http:" && !(Symbol.iterator in headers);
    if (!isPlain || !isProxied(url.hostname, Number(url.port || HTTP_PORT))) {
      return dispatch.call(this, options, handler);
    }
    const hasHost = Object.keys(headers).some(name => name.toLowerCase() === "host");
    const proxied = { ...options, origin: proxy.origin, path: url.origin + options.path };
    proxied.headers = hasHost ? headers : { ...headers, host: url.host };
    return dispatch.call(this, proxied, handler);
  };
}

if (process.env.ORRERY_HTTP_PROXY) {
  const proxy = new URL(process.env.ORRERY_HTTP_PROXY);
  patchHttp(proxy);
  patchFetch(proxy);
}
