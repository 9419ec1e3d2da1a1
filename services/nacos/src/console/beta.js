// The beta version of a configuration: a content that only clients at some addresses get.

import { described, fingerprint, hasChanged, live, read, replacing, send } from "./api.js";
import { change, isUnderWay, problem } from "./changes.js";
import { compare, count, counted, view } from "./diff.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { careful, facts, failure, notFound, pending } from "./parts.js";

/** @typedef {{ dataId: string, group: string, tenant: string }} Key */
/** @typedef {{ md5: string, betaIps: string }} Beta */

/**
 * @param {Key} key
 * @param {AbortSignal} [signal]
 */
const load = async (key, signal) => (await read("cs/configs", { ...key, beta: true }, signal)).data;

/**
 * @param {Key} key
 * @param {Beta} running
 */
const stop = (key, running) => send("DELETE", "cs/configs", { ...key, beta: true, seenBeta: fingerprint(running) });

/**
 * The beta as live data, which is `null` without one.
 * @param {Key} key
 */
export function betaOf(key) {
  return live("beta", JSON.stringify(key), (/** @type {AbortSignal} */ signal) => load(key, signal));
}

/**
 * Publishes or deletes a configuration, and stops its beta.
 * @param {"POST" | "DELETE"} method
 * @param {Key} key
 * @param {Record<string, unknown>} parameters
 * @param {Beta | null | undefined} running
 */
export async function sendAndStopBeta(method, key, parameters, running) {
  await send(method, "cs/configs", { ...key, ...parameters, seenBeta: fingerprint(running), stopBeta: true });
}

/**
 * @param {Key & { content: string, seen?: string, seenBeta?: string }} publication
 * @param {string} typed addresses with commas or spaces between them
 */
export async function publishBeta(publication, typed) {
  const addresses = typed.split(/[\s,，;；]+/).filter(Boolean);
  // Without an address, the server would publish it for all.
  if (addresses.length === 0 || addresses.some((address) => !/^[\da-f]*[.:][\da-f.:]+$/i.test(address))) {
    throw new Error(t`Name the IP addresses of the clients, with commas between them.`);
  }
  await send("POST", "cs/configs", publication, undefined, { headers: { betaIps: addresses.join(",") } });
}

/**
 * @param {Key} key
 * @param {{ md5: string, type: string, content: string, modifyTime: number } | null} current
 * @param {ReturnType<typeof betaOf>} source
 * @param {boolean} mayWrite
 */
export function beta(key, current, source, mayWrite) {
  if (source.data === undefined) return pending(source);
  if (!source.data) return notFound(t`There is no beta. To start one, change the content, and name some clients in the review.`);
  const { content, md5, betaIps, modifyTime } = source.data;
  const name = `beta ${JSON.stringify(key)}`;
  const asked = `${name} ${current?.md5} ${md5} ${betaIps}`;
  const publication = { ...described(current), content, type: current?.type, ...replacing(current) };
  const promote = () => change(name, () => sendAndStopBeta("POST", key, publication, source.data));
  const isReplaced = hasChanged("seen beta", name, asked) && t`Somebody else has changed the beta or the content since you opened this view.`;
  const isOvertaken = current && current.modifyTime > modifyTime && t`The content for all was published after this beta, and the beta would replace it.`;
  const warning = !isUnderWay(name) && (isOvertaken || isReplaced);
  const compared = compare(current?.content ?? "", content);
  return [
    failure(source.failure),
    h(
      "div",
      { key: "beta", class: "tools" },
      facts([[t`Clients`, h("span", { class: "mono" }, betaIps.replaceAll(",", ", "))]]),
      counted(count(compared)),
      h("span", { class: "grow" }),
      mayWrite && [
        careful(`stop ${asked}`, t`Stop the beta`, t`Stop it now?`, () => change(name, () => stop(key, source.data))),
        warning
          ? careful(`promote ${asked}`, t`Publish for all`, t`Replace it now?`, promote)
          : h("button", { class: "primary", disabled: isUnderWay(name), onclick: promote }, t`Publish for all`),
      ],
    ),
    warning && h("p", { class: "notice", role: "alert" }, warning),
    problem(name),
    view(compared),
  ];
}
