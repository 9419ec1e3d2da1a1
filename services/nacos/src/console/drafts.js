// Drafts: the edits that are not saved yet. They stay while something else is shown.
//
// A draft has the edited fields of one item, each with its *base*: the saved value when the edit
// began. The other fields follow the server. A field is in *conflict* if somebody else has saved a
// value that is neither its base nor the draft's. A change names the fingerprint of the item that
// was compared in this way, and the server refuses it if the item has changed since.

import { forget, isUnderWay } from "./changes.js";
import { adjust } from "./parts.js";

/**
 * @typedef {Record<string, string>} Values
 * @typedef {{ base: string, value: string, isPinned?: boolean }} Entry
 * @typedef {{ entries: Map<string, Entry>, notes: Record<string, unknown>, href?: string, isDrawn?: boolean }} Stored
 */

/** @type {Map<string, Stored>} */
const drafts = new Map();

const isEdited = (/** @type {Stored} */ { entries }) => entries.values().some(({ base, value }) => value !== base);

addEventListener("beforeunload", (event) => drafts.values().some(isEdited) && event.preventDefault());

// A step to another address closes untouched forms. The events of `adjust` have no addresses.
addEventListener("hashchange", (event) => {
  if (event.newURL === event.oldURL) return;
  for (const [name, stored] of drafts) {
    if (!isEdited(stored) && !isUnderWay(name)) drafts.delete(name);
  }
});

/** The addresses at which the drafts were edited. */
export const addresses = () => [...new Set(drafts.values().filter(isEdited).flatMap(({ href }) => (href ? [href] : [])))];

export const discardAll = () => drafts.clear();

/**
 * The state that a view keeps as long as its draft; `undefined` without a draft.
 * @param {string} name
 */
export const notesOf = (name) => drafts.get(name)?.notes;

/** @param {string} name */
export function discard(name) {
  drafts.delete(name);
  forget(name);
  adjust({});
}

/**
 * @param {Stored | undefined} stored
 * @param {"base" | "value"} part
 * @returns {Values}
 */
const texts = (stored, part) => Object.fromEntries([...(stored?.entries ?? [])].map(([field, entry]) => [field, entry[part]]));

/**
 * The edited drafts that the last rendering of a place has left out, for example because their item
 * is gone.
 * @param {string} place the start of their names
 */
export function undrawn(place) {
  const own = [...drafts].filter(([name]) => name.startsWith(place));
  const left = own.filter(([, stored]) => !stored.isDrawn && isEdited(stored));
  for (const [, stored] of own) stored.isDrawn = false;
  return left.map(([name, stored]) => ({ name, values: texts(stored, "value") }));
}

/** An item with its draft, if it has one, for one rendering. */
export class Draft {
  /**
   * @param {string} name also the key of the change that saves it
   * @param {Values} saved
   */
  constructor(name, saved) {
    this.name = name;
    this.saved = saved;
    // Meanwhile the server's values may be from before the change, or from after it.
    this.isUnderWay = isUnderWay(name);
    if (!this.isUnderWay) this.#dropSavedFields();
    const stored = drafts.get(name);
    if (stored) stored.isDrawn = true;
    this.exists = stored !== undefined;
    this.isEdited = stored !== undefined && isEdited(stored);
    /** The fields of the draft. */
    this.edits = texts(stored, "value");
    this.values = { ...saved, ...this.edits };
    this.bases = { ...saved, ...texts(stored, "base") };
    this.hasConflict = !this.isUnderWay && Object.keys(saved).some((field) => this.bases[field] !== saved[field]);
  }

  #dropSavedFields() {
    const entries = drafts.get(this.name)?.entries;
    for (const [field, entry] of entries ?? []) {
      if (entry.value !== this.saved[field]) continue;
      entry.base = entry.value;
      if (!entry.isPinned) entries?.delete(field);
    }
    if (entries?.size === 0) drafts.delete(this.name);
  }

  /**
   * @param {string} field
   * @param {Partial<Entry>} changes
   */
  #change(field, changes) {
    /** @type {Stored} */
    const stored = drafts.get(this.name) ?? { entries: new Map(), notes: {} };
    const saved = this.saved[field];
    stored.entries.set(field, { base: saved, value: saved, ...stored.entries.get(field), ...changes });
    stored.href = location.hash;
    drafts.set(this.name, stored);
    forget(this.name);
    adjust({});
  }

  /**
   * @param {string} field
   * @param {string} value
   */
  set(field, value) {
    this.#change(field, { value });
  }

  /**
   * Begins a draft with a field as it is now, which then no longer follows the server.
   * @param {string} field
   */
  pin(field) {
    this.#change(field, { isPinned: true });
  }

  /**
   * The properties of the input for a field.
   * @param {string} field
   */
  input(field) {
    const oninput = (/** @type {{ target: HTMLInputElement }} */ event) => this.set(field, event.target.value);
    return { name: field, value: this.values[field], autocomplete: "off", oninput };
  }

  /**
   * Ends the edits that a change has saved. Text that was typed since then stays.
   * @param {Values} sent
   * @param {{ bases?: Values, name?: string }} [rest] the bases and the name of that text
   */
  settle(sent, { bases = sent, name = this.name } = {}) {
    const stored = drafts.get(this.name);
    drafts.delete(this.name);
    for (const [field, entry] of stored?.entries ?? []) {
      if (entry.value === sent[field]) stored?.entries.delete(field);
      else if (field in sent) entry.base = bases[field];
    }
    if (stored?.entries.size) drafts.set(name, stored);
  }
}
