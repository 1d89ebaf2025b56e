/** Converts between bytes, the Base64 in which calls carry them, and text. */

const STRICT = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const CHUNK_BYTES = 8192;
const SEQUENCE_BYTES_MAX = 4;
// Control characters, and the invisible ones that reorder or hide text.
const INVISIBLE = /[\p{Cc}\u00ad\u200b\u200e\u200f\u2028-\u202e\u2060\u2066-\u2069\ufeff]|\\(?=x[0-9a-f]{2})/giu;

export function fromBase64(encoded) {
  const binary = atob(encoded), data = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at += 1) data[at] = binary.charCodeAt(at);
  return data;
}

export function toBase64(data) {
  let binary = "";
  for (let at = 0; at < data.length; at += CHUNK_BYTES) binary += String.fromCharCode.apply(null, data.subarray(at, at + CHUNK_BYTES));
  return btoa(binary);
}

export const textToBase64 = text => toBase64(new TextEncoder().encode(text));

export const hexByte = byte => byte.toString(16).padStart(2, "0");

/** Returns the text of UTF-8 bytes, or null if they are invalid. With `isCut`, the last character may be incomplete. */
export function decodeText(data, isCut = false) {
  try {
    return isCut ? new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data, { stream: true }) : STRICT.decode(data);
  } catch {
    return null;
  }
}

const escapeBytes = data => [...data].map(byte => `\\x${hexByte(byte)}`).join("");

/** Returns a name in which invisible characters are `\xNN`, so that no two names look equal. */
export const displayText = text => text.replace(INVISIBLE, each => escapeBytes(new TextEncoder().encode(each)));

/** Like `displayText`, for a name from the request log, in which invalid UTF-8 is already `\xNN`. */
export const displayLogged = text => text.split("\\").map(displayText).join("\\");

/** Returns Base64 bytes as `displayText` does, with `\xNN` also for invalid UTF-8. `parseBytes` is its inverse. */
export function displayBytes(encoded) {
  const data = fromBase64(encoded), whole = decodeText(data);
  if (whole !== null) return displayText(whole);
  let shown = "", valid = "";
  for (let at = 0; at < data.length;) {
    const length = Math.min(Math.max(Math.clz32(~data[at] << 24), 1), SEQUENCE_BYTES_MAX);
    const character = decodeText(data.subarray(at, at + length));
    if (character === null) [shown, valid] = [shown + displayText(valid) + escapeBytes([data[at]]), ""];
    else valid += character;
    at += character === null ? 1 : length;
  }
  return shown + displayText(valid);
}

/** Returns the Base64 of a name that a user has typed, in which `\xNN` is one byte. */
export function parseBytes(text) {
  const parts = text.split(/\\x([0-9a-f]{2})/i);
  return toBase64(Uint8Array.from(parts.flatMap((part, at) => at % 2 ? parseInt(part, 16) : [...new TextEncoder().encode(part)])));
}
