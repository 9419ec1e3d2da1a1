// The changes that the user may make, so that no other is offered. The server decides
// (`session.rs`).

import { live, read } from "./api.js";

/** @typedef {{ id: string, name: string, listsServices: boolean, writesConfigs: boolean }} Permitted */

/** The user's namespaces, if permissions limit the user. @type {Permitted[] | null | undefined} */
let permitted;

/** @param {typeof permitted} namespaces */
export function limitTo(namespaces) {
  permitted = namespaces;
}

/**
 * Whether the user may change a configuration or a service; `undefined` until that is known.
 * @param {Record<string, string>} item the parameters that name it
 * @returns {boolean | undefined}
 */
export function mayWrite(item) {
  if (!permitted) return true;
  const load = (/** @type {AbortSignal} */ signal) => read("console/session", item, signal);
  return live(`rights ${JSON.stringify(item)}`, "", load).data?.mayWrite;
}

/**
 * Whether the user may change some configurations of a namespace.
 * @param {string} tenant
 */
export const writesConfigs = (tenant) => permitted?.find(({ id }) => id === tenant)?.writesConfigs ?? mayWrite({ tenant });
