/** Limits the event streams of all tabs together, because a browser has only six connections per origin. */

import { follow, get } from "./api.js";

const POLL_PAUSE_MS = 800;  // A request holds its connection until the next snapshot, of which there is one per second.

/** Calls `run(isGranted)`, and returns its result. Only one tab at a time is granted a name, until its `run` ends.
 *  An origin that is neither HTTPS nor loopback has no locks, so each of its tabs is granted the name. */
export const withTabLock = (name, run) => navigator.locks?.request(name, { ifAvailable: true }, lock => run(lock !== null)) ?? run(true);

/** Reads the history and the first snapshot from the stream, and then requests each further snapshot separately. */
async function pollSnapshots(heard, signal) {
  const first = new AbortController();
  try {
    return await follow("api/pictures", (name, value) => {
      heard(name, value);
      if (name === "picture") first.abort();
    }, AbortSignal.any([signal, first.signal]));
  } catch (error) {
    if (!first.signal.aborted) throw error;
  }
  for (;;) {
    await new Promise(done => setTimeout(done, POLL_PAUSE_MS));
    heard("picture", await get("api/picture", signal));
  }
}

/** Like `follow`, for the cluster's history and snapshots. Only one window keeps the stream open. */
export const followSnapshots = (heard, signal) =>
  withTabLock("snapshots", isGranted => isGranted ? follow("api/pictures", heard, signal) : pollSnapshots(heard, signal));
