/** Splits long texts. The time that a browser needs to lay out a paragraph grows with the square of its length if it has
 *  combining marks, joined letters or changes of direction. */

const PIECE_CHARACTERS = 1000, LINE_CHARACTERS = 80, DIRECTION_CHANGES_MAX = 16;
const PART_CHARACTERS_MAX = 1 << 18, PART_LINES_MAX = 10_000;
const PART_COST_MAX = 8000 ** 2;  // The product of a part's length and its number of COMPLEX characters.
const RIGHT_TO_LEFT = String.raw`\u0590-\u08ff\u200f\u202a-\u202e\u2066-\u2069\ufb1d-\ufdff\ufe70-\ufefe\u{10800}-\u{10fff}\u{1e800}-\u{1efff}`;
const DIRECTION_CHANGE = new RegExp(String.raw`[${RIGHT_TO_LEFT}]\s*[^${RIGHT_TO_LEFT}\s]`, "gu");
const NOT_LATIN = /[^\0-\u02ff\u2010-\u2027]/;
// All characters except Latin, Greek, Cyrillic, Chinese, Japanese and Korean letters and common punctuation.
const COMPLEX = /[^\0-\u02ff\u0370-\u0482\u1e00-\u1fff\u2010-\u2027\u3000-\u3029\u3041-\u3096\u30a0-\u30ff\u4e00-\u9fff\uac00-\ud7a3]/g;

const countMatches = (text, pattern) => text.match(pattern)?.length ?? 0;
const isEditable = part => part.length * countMatches(part, COMPLEX) <= PART_COST_MAX && countMatches(part, /[\r\n]/g) <= PART_LINES_MAX;

/** Returns at most `length` characters from `start`. They end with a line or a word if possible, and never inside a surrogate pair. */
function take(text, start, length) {
  const part = text.slice(start, start + length);
  if (start + length >= text.length) return part;
  const end = ["\n", " "].map(each => part.lastIndexOf(each) + 1).find(at => at > length / 4);
  return part.slice(0, end ?? (/[\r\ud800-\udbff]/.test(part.at(-1)) ? -1 : length));
}

/** Returns the text, or a fragment of pieces if it is costly. Each piece is laid out separately, once it is visible. */
export function displayed(text) {
  if (!NOT_LATIN.test(text) || (text.length <= PIECE_CHARACTERS && countMatches(text, DIRECTION_CHANGE) <= DIRECTION_CHANGES_MAX)) return text;
  const pieces = document.createDocumentFragment();
  for (let at = 0; at < text.length;) {
    const own = take(text, at, PIECE_CHARACTERS);
    const piece = Object.assign(document.createElement("span"), { className: "piece", textContent: own });
    const lines = Math.max(countMatches(own, /\n/g), Math.ceil(own.length / LINE_CHARACTERS));
    piece.style.containIntrinsicSize = `auto 20ch auto ${lines}lh`;
    pieces.append(piece);
    at += own.length;
  }
  return pieces;
}

/** Returns one or more parts of a text, each of which a text area can lay out in less than a second. */
export function editableParts(text) {
  const parts = [];
  let at = 0, length = PART_CHARACTERS_MAX;
  do {
    let part = take(text, at, length);
    while (!isEditable(part)) part = take(text, at, length /= 2);
    parts.push(part);
    at += part.length;
    length = Math.min(2 * length, PART_CHARACTERS_MAX);
  } while (at < text.length);
  return parts;
}
