// The clients of the server that has sent the page: who listens to a configuration, who subscribes
// to a service, and who is connected.

import { live, read } from "./api.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { duration, failure, limit, more, notFound, number, pending, search } from "./parts.js";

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

/**
 * @typedef {{ address: string, app: string, version: string, module: string, openForMs: number }} Peer
 * @typedef {Peer & { listeners: number, subscriptions: number, instances: number }} Connection
 */

/** @param {Shown} shown */
export function connections(shown) {
  const parameters = { search: shown.get("q").trim(), pageSize: limit(shown) };
  const load = (/** @type {AbortSignal} */ signal) => read("console/connections", parameters, signal);
  const source = live("connections", JSON.stringify(parameters), load, { keeps: true });
  /** @type {{ connections: Connection[], count: number }} */
  const { connections, count } = source.data ?? { connections: [], count: 0 };
  const heads = [t`Client`, t`Application`, t`Version`, t`For what`, t`Connected for`, t`Listens to`, t`Subscribes to`, t`Registers`];
  const rows = connections.map((one) => [
    mono(one.address),
    one.app,
    one.version,
    one.module,
    duration(one.openForMs),
    ...[one.listeners, one.subscriptions, one.instances].map(number),
  ]);
  const none = () => notFound(parameters.search ? t`Nothing found.` : t`No client is connected by gRPC.`);
  return h(
    "main",
    { key: "connections", class: "panes" },
    h(
      "section",
      { class: "pane", "aria-label": t`Connections` },
      h("div", { class: "tools" }, search(shown, "q", t`Search connections`), h("span", { class: "quiet total" }, number(count))),
      source.data ? [failure(source.failure), count === 0 ? none() : table("connections", heads, rows)] : pending(source),
      more(count, shown),
      scope(),
    ),
  );
}
