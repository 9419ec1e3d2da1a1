// The configurations that are ticked in the list. The selection outlasts a search, and ends with
// its namespace.

import { h } from "./dom.js";
import { adjust } from "./parts.js";

/** @typedef {{ id: string, dataId: string, group: string }} Item */

/** @type {Map<string, Item>} */
const items = new Map();
let namespace = "";

export const selected = () => [...items.values()];

/** @param {string} shown the namespace of the list */
export function selectIn(shown) {
  if (shown !== namespace) items.clear();
  namespace = shown;
}

/**
 * @param {Item[]} some
 * @param {boolean} isSelected
 */
export function select(some, isSelected) {
  for (const item of some) {
    if (isSelected) items.set(item.id, item);
    else items.delete(item.id);
  }
  adjust({});
}

/**
 * @param {Item[]} some
 * @param {string} label
 */
export function checkbox(some, label) {
  const checked = some.every(({ id }) => items.has(id));
  return h("label", { class: "tick" }, h("input", { type: "checkbox", checked, "aria-label": label, onchange: () => select(some, !checked) }));
}
