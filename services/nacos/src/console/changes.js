// Changes that an operator makes: those under way, and those that have failed.

import { refresh } from "./api.js";
import { h } from "./dom.js";
import { adjust, failure } from "./parts.js";

const changes = new Map();

/** Makes a change, and tells whether it was made. Its failure is shown where `problem` has the same key. */
export async function change(key, run) {
  changes.set(key, { isUnderWay: true });
  adjust({});
  try {
    await run();
    adjust({}); // What the change has closed or removed is not loaded again.
    await refresh();
    changes.delete(key);
  } catch (error) {
    changes.set(key, { error });
  }
  adjust({});
  return !changes.has(key);
}

export const isUnderWay = (key) => changes.get(key)?.isUnderWay ?? false;

export const problem = (key) => failure(changes.get(key)?.error);

export const forget = (key) => changes.delete(key);

/** A form whose fields are the parameters of a change. Once that is made, they have their first values again. */
export function form(key, run, properties, ...children) {
  const submit = async (event) => {
    event.preventDefault();
    const form = event.target;
    const given = Object.fromEntries(new FormData(form));
    if (await change(key, () => run(given))) form.reset();
  };
  return [h("form", { key, onsubmit: submit, ...properties }, children), problem(key)];
}
