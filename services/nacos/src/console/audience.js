// The clients of the server that has sent the page: who listens to a configuration, who subscribes to a service, and who is connected.

import { live, read } from "./api.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { failure, limit, more, notFound, pending } from "./parts.js";

/** @typedef {ReturnType<typeof import("./parts.js").route>} Shown */

const scope = () => h("p", { class: "quiet pad" }, t`These are the clients of this server. The other servers have their own.`);

/**
 * @param {string} name its class
 * @param {string[]} heads
 * @param {unknown[][]} rows
 */
function table(name, heads, rows) {
  const cells = (/** @type {unknown[]} */ row) => row.map((cell) => h("span", null, cell));
  const lines = rows.map((row) => h("div", { class: "row" }, cells(row)));
  return h("div", { class: `list ${name}` }, h("div", { class: "head" }, cells(heads)), lines);
}

const mono = (/** @type {string} */ text) => h("span", { class: "name mono" }, text);

/**
 * @param {Shown} shown
 * @param {import("./beta.js").Key} key
 * @param {string | undefined} md5 of the content for all
 * @param {string | undefined} betaMd5
 */
export function listeners(shown, key, md5, betaMd5) {
  const source = live("listeners", JSON.stringify(key), (/** @type {AbortSignal} */ signal) => read("cs/configs/listener", key, signal));
  if (!source.data) return pending(source);
  /** @type {[string, string][]} */
  const all = Object.entries(source.data.lisentersGroupkeyStatus);
  const state = (/** @type {string} */ has) => {
    if (has === (md5 ?? "")) return h("span", { class: "state good" }, t`The current content`);
    return h("span", { class: "state some" }, has === betaMd5 ? t`The beta` : t`Another content`);
  };
  const rows = all.slice(0, limit(shown)).map(([ip, has]) => [mono(ip), state(has), h("span", { class: "quiet mono" }, has)]);
  return [
    failure(source.failure),
    all.length === 0 ? notFound(t`No client listens.`) : table("clients", [t`Client`, t`Has`, "MD5"], rows),
    more(all.length, shown),
    scope(),
  ];
}

/**
 * @param {Shown} shown
 * @param {{ namespaceId: string, groupName: string, serviceName: string }} service
 */
export function subscribers(shown, service) {
  const parameters = { ...service, pageNo: 1, pageSize: limit(shown) };
  const load = (/** @type {AbortSignal} */ signal) => read("ns/service/subscribers", parameters, signal);
  const source = live("subscribers", JSON.stringify(parameters), load);
  if (!source.data) return pending(source);
  /** @type {{ subscribers: { addrStr: string, agent: string, app: string }[], count: number }} */
  const { subscribers, count } = source.data;
  const rows = subscribers.map(({ addrStr, agent, app }) => [mono(addrStr), agent, app === "unknown" ? "" : app]);
  return [
    failure(source.failure),
    count === 0 ? notFound(t`No client subscribes.`) : table("clients", [t`Client`, t`Version`, t`Application`], rows),
    more(count, shown),
    scope(),
  ];
}
