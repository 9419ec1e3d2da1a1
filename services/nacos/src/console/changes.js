// Changes that an operator makes: those under way, and those that have failed.

import { CONFLICT, isStale, pause, refresh } from "./api.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { adjust, failure } from "./parts.js";

const changes = new Map();

/** Makes a change, unless it is under way. `done` runs once the page has its result. A failure is shown where `problem` has the same key. */
export async function change(key, run, done = () => {}) {
  if (isUnderWay(key)) return;
  changes.set(key, { isUnderWay: true });
  adjust({});
  try {
    await run();
    adjust({}); // What the change has closed or removed is not loaded again.
    await refresh();
    while (isStale()) {
      changes.set(key, { isUnderWay: true, isMade: true });
      adjust({});
      await pause();
      await refresh();
    }
    changes.delete(key);
    done();
  } catch (error) {
    if (error.status === CONFLICT) await refresh();
    changes.set(key, { error });
  }
  adjust({});
}

export const isUnderWay = (key) => changes.get(key)?.isUnderWay ?? false;

/** `showsConflict`: the caller shows a conflict by itself. */
export function problem(key, showsConflict = false) {
  const { error, isMade } = changes.get(key) ?? {};
  if (isMade) return h("p", { class: "notice", role: "status" }, t`Your change is saved. This page shows it when the server answers again.`);
  return !(showsConflict && error?.status === CONFLICT) && failure(error);
}

export const forget = (key) => isUnderWay(key) || changes.delete(key);

/** A form whose fields are the parameters of a change. Once that is made, they have their first values again, unless one was edited since. */
export function form(key, run, properties, ...children) {
  const submit = (event) => {
    event.preventDefault();
    const form = event.target;
    const values = () => Object.fromEntries(new FormData(form));
    const given = values();
    const reset = () => JSON.stringify(values()) === JSON.stringify(given) && form.reset();
    change(key, () => run(given), reset);
  };
  return [h("form", { key, onsubmit: submit, ...properties }, children), problem(key)];
}
