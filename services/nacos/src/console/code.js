// The field for a content: line numbers, colours, and the check of its syntax. The server finds
// both (`syntax.rs`).

import { live, send } from "./api.js";
import { h } from "./dom.js";
import { t } from "./language.js";

/** Longer texts have neither line numbers nor colours, which would slow each key down. */
const MAX_LINES = 5000;
/** The most bytes that the server checks. */
const MAX_CHECKED = 1 << 20;
/** The server is asked when nothing was typed for this long. */
const PAUSE_MS = 120;

/**
 * @typedef {[length: number, className: string][]} Spans
 * @typedef {{ problem?: { line: number, message: string }, spans: Map<string, Spans>, isTooLong?: boolean }} Syntax
 */

/**
 * The text as a field has it: each line ends with LF.
 * @param {string} text
 */
const plain = (text) => text.replace(/\r\n?/g, "\n");

/**
 * The content after an edit. Its lines keep their ends, and new lines get the end that most lines have.
 * @param {string} before
 * @param {string} typed what the field has now
 */
function withLineEnds(before, typed) {
  if (!before.includes("\r")) return typed;
  const shown = plain(before);
  const most = Math.min(shown.length, typed.length);
  let [head, tail] = [0, 0];
  while (head < most && shown[head] === typed[head]) head++;
  while (tail < most - head && shown.at(-1 - tail) === typed.at(-1 - tail)) tail++;
  /** The position in `before` of one in `shown`. */
  const position = (/** @type {number} */ count) => {
    let at = 0;
    for (; count > 0; count--) at += before.startsWith("\r\n", at) ? 2 : 1;
    return at;
  };
  const end = 2 * (before.length - shown.length) >= shown.split("\n").length - 1 ? "\r\n" : "\n";
  const inserted = typed.slice(head, typed.length - tail).replaceAll("\n", end);
  return before.slice(0, position(head)) + inserted + before.slice(position(shown.length - tail));
}

/**
 * What the server has last said about a content.
 * @param {{ type: string, content: string }} values
 * @returns {Syntax | undefined}
 */
export function syntaxOf({ type, content }) {
  if (type === "text") return undefined;
  /** @param {AbortSignal} signal */
  const load = async (signal) => {
    await new Promise((done) => setTimeout(done, PAUSE_MS));
    signal.throwIfAborted();
    const text = plain(content);
    if (new Blob([text]).size > MAX_CHECKED) return { spans: new Map(), isTooLong: true };
    const { problem, lines } = JSON.parse(await send("POST", "console/syntax", { type, content: text }, signal));
    // By text and not by number, so that the other lines keep their colours while one is typed.
    return { problem, spans: new Map(text.split("\n").map((line, at) => [line, lines[at]])) };
  };
  return live(`syntax ${type}`, content, load, { keeps: true, fixed: true }).data;
}

/**
 * @param {string} type
 * @param {Syntax | undefined} syntax
 */
export function mistake(type, syntax) {
  if (syntax?.isTooLong) return h("p", { class: "quiet pad" }, t`This content is too long for a check of its syntax.`);
  if (!syntax?.problem) return null;
  const { line, message } = syntax.problem;
  const name = type === "properties" ? type : type.toUpperCase();
  return h("p", { key: "mistake", class: "notice mistake", role: "status" }, t`Mistake in the ${name}, line ${line}: ${message}`);
}

/**
 * @param {string} line
 * @param {Spans | undefined} spans
 */
function coloured(line, spans) {
  let at = 0;
  const parts = (spans ?? []).map(([length, name]) => {
    const text = line.slice(at, (at += length));
    return name ? h("span", { class: `is-${name}` }, text) : text;
  });
  return [parts, line.slice(at)];
}

/**
 * The field is transparent, and lies over the same text in colours.
 * @param {string} content
 * @param {Syntax | undefined} syntax
 * @param {((content: string) => void) | null} edit `null` for a reader
 */
export function field(content, syntax, edit) {
  const text = plain(content);
  const lines = text.split("\n");
  const isShort = lines.length <= MAX_LINES;
  const isColoured = isShort && syntax !== undefined;
  /** @param {{ target: HTMLTextAreaElement }} event */
  const follow = ({ target }) => target.parentElement?.querySelector("pre")?.scrollTo(target.scrollLeft, target.scrollTop);
  const line = (/** @type {string} */ text, /** @type {number} */ at) =>
    h("div", { class: syntax?.problem?.line === at + 1 && "wrong" }, coloured(text, syntax?.spans.get(text)));
  return h(
    "div",
    { key: "text", class: "text" },
    isShort && h("pre", { key: "numbers", class: "numbers", "aria-hidden": "true" }, lines.map((_, at) => at + 1).join("\n")),
    h(
      "div",
      { key: "code", class: isColoured ? "code coloured" : "code" },
      isColoured && h("pre", { key: "colours", "aria-hidden": "true" }, lines.map(line)),
      h("textarea", {
        key: "field",
        "aria-label": t`Content`,
        value: text,
        rows: isShort ? Math.max(lines.length + 1, 12) : 40,
        readonly: !edit,
        wrap: "off",
        spellcheck: "false",
        autocapitalize: "off",
        onscroll: follow,
        oninput: (/** @type {{ target: HTMLTextAreaElement }} */ event) => edit?.(withLineEnds(content, event.target.value)),
      }),
    ),
  );
}
