// Differences between two texts, line by line.

import { h } from "./dom.js";
import { t } from "./language.js";

/** Texts that differ in more lines are shown as replaced from the first to the last difference. */
const MAX_EDITS = 1000;
/** Of a longer part, only the first lines are shown. */
const MAX_SHOWN = 2000;
const CONTEXT = 3;

/** Lines with their line breaks, so that a missing last one is a difference too. */
const lines = (text) => text.match(/[^\n]*\n|[^\n]+$/g) ?? [];

/** The lines of both texts in order, each with `kind` " ", "-" or "+", and its numbers in both. */
export function compare(before, after) {
  const [a, b] = [lines(before), lines(after)];
  let [start, endA, endB] = [0, a.length, b.length];
  while (start < endA && start < endB && a[start] === b[start]) start++;
  while (endA > start && endB > start && a[endA - 1] === b[endB - 1]) {
    endA--;
    endB--;
  }
  const result = [];
  const same = (from, to, shift) => {
    for (let at = from; at < to; at++) result.push({ kind: " ", text: a[at], a: at + 1, b: at + 1 + shift });
  };
  same(0, start, 0);
  for (const [kind, x, y] of edits(a.slice(start, endA), b.slice(start, endB))) {
    const [atA, atB] = [start + x, start + y];
    if (kind === " ") result.push({ kind, text: a[atA], a: atA + 1, b: atB + 1 });
    else if (kind === "-") result.push({ kind, text: a[atA], a: atA + 1 });
    else result.push({ kind, text: b[atB], b: atB + 1 });
  }
  same(endA, a.length, endB - endA);
  return result;
}

/** The shortest list of edits: Myers, "An O(ND) difference algorithm and its variations", 1986. */
function edits(a, b) {
  const replaced = () => [...a.map((_, x) => ["-", x, 0]), ...b.map((_, y) => ["+", a.length, y])];
  if (a.length === 0 || b.length === 0) return replaced();
  const most = Math.min(a.length + b.length, MAX_EDITS);
  const reached = new Int32Array(2 * most + 3);
  const at = (diagonal) => diagonal + most + 1;
  const isDown = (from, k, d) => k === -d || (k !== d && from(k - 1) < from(k + 1));
  const steps = [];
  for (let d = 0; d <= most; d++) {
    steps.push(reached.slice(at(-d) - 1, at(d) + 2));
    for (let k = -d; k <= d; k += 2) {
      let x = isDown((k) => reached[at(k)], k, d) ? reached[at(k + 1)] : reached[at(k - 1)] + 1;
      while (x < a.length && x - k < b.length && a[x] === b[x - k]) x++;
      reached[at(k)] = x;
      if (x >= a.length && x - k >= b.length) return trace(steps, isDown, a.length, b.length);
    }
  }
  return replaced();
}

/** Walks back from the end. */
function trace(steps, isDown, x, y) {
  const found = [];
  for (let d = steps.length - 1; d >= 0; d--) {
    const from = (diagonal) => steps[d][diagonal + d + 1];
    const k = x - y;
    const down = isDown(from, k, d);
    const startX = d === 0 ? 0 : from(down ? k + 1 : k - 1);
    const startY = d === 0 ? 0 : startX - (down ? k + 1 : k - 1);
    while (x > startX && y > startY) found.push([" ", --x, --y]);
    if (d > 0) found.push(down ? ["+", x, --y] : ["-", --x, y]);
  }
  return found.reverse();
}

export function count(compared) {
  const of = (kind) => compared.filter((line) => line.kind === kind).length;
  return { added: of("+"), removed: of("-") };
}

/** `+2 −1`, in colours. */
export function counted({ added, removed }) {
  return h(
    "span",
    { class: "counts", title: t`${added} lines added, ${removed} removed` },
    h("span", { class: "added" }, `+${added}`),
    " ",
    h("span", { class: "removed" }, `−${removed}`),
  );
}

/** The differences with some lines around them. The others open on a click. */
export function view(compared) {
  const changes = compared.map((line) => line.kind !== " ");
  if (!changes.includes(true)) return h("p", { class: "quiet pad" }, t`The contents are equal.`);
  const parts = [];
  for (let from = 0; from < compared.length;) {
    let to = from;
    while (to < compared.length && changes[to] === changes[from]) to++;
    const run = compared.slice(from, to);
    if (changes[from]) {
      parts.push(
        changed(run.slice(0, MAX_SHOWN)),
        run.length > MAX_SHOWN && h("p", { class: "quiet pad" }, t`${run.length - MAX_SHOWN} more changed lines`),
      );
    } else {
      const head = from === 0 ? 0 : CONTEXT;
      const tail = to === compared.length ? 0 : CONTEXT;
      const hidden = run.length - head - tail;
      if (hidden < 2) parts.push(run.map((one) => line(one)));
      else {
        parts.push(run.slice(0, head).map((one) => line(one)));
        const rest = run.slice(head, run.length - tail).slice(0, MAX_SHOWN);
        parts.push(
          h(
            "details",
            { key: `from ${rest[0].a}` },
            h("summary", null, t`${hidden} equal lines`),
            rest.map((one) => line(one)),
          ),
        );
        parts.push(run.slice(run.length - tail).map((one) => line(one)));
      }
    }
    from = to;
  }
  return h("div", { class: "diff", tabindex: 0, role: "region", "aria-label": t`Differences` }, h("div", null, parts));
}

/** Removed and added lines. If they are as many, the part that differs is marked in each. */
function changed(run) {
  const removed = run.filter((one) => one.kind === "-");
  const added = run.filter((one) => one.kind === "+");
  if (removed.length !== added.length) return [...removed, ...added].map((one) => line(one));
  const marks = removed.map((one, at) => difference(one.text, added[at].text));
  return [removed.map((one, at) => line(one, marks[at])), added.map((one, at) => line(one, marks[at]))];
}

/** How many characters are equal at the begin and at the end; nothing if the lines have little in common. */
function difference(a, b) {
  const most = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < most && a[start] === b[start]) start++;
  while (end < most - start && a.at(-1 - end) === b.at(-1 - end)) end++;
  return start + end > most / 2 ? [start, end] : null;
}

function line({ kind, text, a, b }, mark) {
  const shown = (part) => part.replace(/\n$/, "").replace(/\r/g, kind === " " ? "" : "␍");
  const to = mark ? text.length - mark[1] : 0;
  return h(
    "div",
    { class: { " ": "line", "-": "line removed", "+": "line added" }[kind] },
    h("span", { class: "number" }, a ?? ""),
    h("span", { class: "number" }, b ?? ""),
    h("span", { class: "sign" }, { " ": " ", "-": "−", "+": "+" }[kind]),
    h(
      "code",
      null,
      mark ? [shown(text.slice(0, mark[0])), h("mark", null, shown(text.slice(mark[0], to))), shown(text.slice(to))] : shown(text),
      kind !== " " && !text.endsWith("\n") && h("i", null, " ", t`no line break at the end`),
    ),
  );
}
