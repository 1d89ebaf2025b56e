/** The client for the console's API. The key arrives in the URL fragment and is stored for this origin only. */

export const REMEMBERED = "orrery-key";
export const EDIT_TOKEN = "orrery-edit-token";

const hasKeyInUrl = () => location.hash.length > 1 && !/%(?![0-7][0-9a-f])/i.test(location.hash);  // Another fragment is not a key.

// A browser does not load the page again if a pasted URL differs from the current one only in its fragment.
addEventListener("hashchange", () => { if (hasKeyInUrl()) location.reload(); });
if (hasKeyInUrl()) {
  localStorage.setItem(REMEMBERED, decodeURIComponent(location.hash.slice(1)));
  history.replaceState(null, "", location.pathname + location.search);  // Keeps the key out of screenshots.
}
export const isReadOnly = document.body.classList.contains("shows");  // A read-only console ignores a key that another console stored for this origin.
const { passwords, user } = document.body.dataset, editToken = localStorage.getItem(EDIT_TOKEN) ?? "";
if (user) localStorage.removeItem(REMEMBERED);  // Otherwise the key would apply again when the session ends.
const storedKey = () => isReadOnly ? "" : localStorage.getItem(REMEMBERED) ?? "";  // Another tab can remove it.
const roles = isReadOnly ? [] : (document.body.dataset.roles ?? "").split(" ");
export const isAdmin = storedKey() !== "" || roles.includes("admin");
export const canWrite = isAdmin || roles.includes("write");

// A page in the back/forward cache would keep its event streams, and a browser has only six connections per origin.
const leaving = new AbortController();
addEventListener("pagehide", () => leaving.abort());
addEventListener("pageshow", event => { if (event.persisted) location.reload(); });

/** Throws an Error with the console's message if the request fails. */
async function request(path, options = {}) {
  const reply = await fetch(path, { ...options, headers: { "x-orrery-key": storedKey(), "x-orrery-edit-token": editToken } });
  if (!reply.ok) {
    const text = await reply.text();
    let said = text;
    try { const body = JSON.parse(text); said = String(body.message ?? body.error?.reason ?? body.error ?? text); } catch { /* The body is not JSON, so the message is the plain text. */ }
    throw Object.assign(new Error(said.trim() || `${reply.status} ${reply.statusText}`), { status: reply.status });
  }
  return reply;
}

export const ask = async (path, body) =>
  (await request(path, body === undefined ? {} : { method: "POST", body: JSON.stringify(body) })).json();

/** Returns the Response to a POST request with a JSON body. */
export const post = (path, body, signal) => request(path, { method: "POST", body: JSON.stringify(body), signal });

/** Returns the JSON response to a DELETE request. */
export const remove = async path => (await request(path, { method: "DELETE" })).json();

/** Returns the JSON response to a GET request that `signal` can abort. */
export const get = async (path, signal) => (await request(path, { signal })).json();

/** Returns the body of the response to a GET request as a Blob. */
export const getBlob = async (path, signal) => (await request(path, { signal })).blob();

/** Calls `heard(name, value)` for each event until the connection or `signal` ends. EventSource cannot send the key. */
export async function follow(path, heard, signal) {
  const response = await request(path, { signal: AbortSignal.any([leaving.signal, signal]) });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ;) {
    const { done, value } = await reader.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [name, data] = event.split("\n");
      heard(name.slice("event: ".length), JSON.parse(data.slice("data: ".length)));
    }
  }
}

/** Returns false if the console rejects the key for changes. If the console is unreachable, a change reports that. */
const isEditKey = () => get("api/permissions").then(found => found.can_change_data, error => error instanceof TypeError);

/** The reason why this browser cannot change data, or "". The console and the services still check each change. */
export const editProblem = isReadOnly ? "This console is read-only."
  : passwords ? (user && editToken ? "" : "Log in to change data.")
    : user ? "Log out, and open the full URL that `orrery up` prints to change data."
    : storedKey() && await isEditKey() ? "" : "Open the full URL that `orrery up` prints to change data.";
