// Services, and the instances of one.

import { live, read, send } from "./api.js";
import { subscribers } from "./audience.js";
import { change, isUnderWay, problem } from "./changes.js";
import { leftOver } from "./conflict.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { address, careful, facts, failure, limit, metadata, more, notFound, number, pending, search } from "./parts.js";
import { mayWrite } from "./rights.js";
import { instanceEditors, serviceEditor } from "./settings.js";

const namespace = (shown) => shown.get("namespace") || "public";
/** Begins the names of the drafts of a service and of its instances. */
const placeOf = (service) => `service ${JSON.stringify(service)}`;

export function services(shown) {
  const parameters = {
    namespaceId: namespace(shown),
    serviceNameParam: shown.get("q").trim(),
    pageNo: 1,
    pageSize: limit(shown),
    hasIpCount: false,
  };
  const source = live("services", JSON.stringify(parameters), (signal) => read("ns/catalog/services", parameters, signal), { keeps: true });
  return h(
    "main",
    { key: "services", class: shown.item ? "panes open" : "panes" },
    h(
      "section",
      { class: "pane", "aria-label": t`Services` },
      h(
        "div",
        { class: "tools" },
        search(shown, "q", t`Search services`),
        source.data && h("span", { class: "quiet total" }, number(source.data.count)),
      ),
      source.data ? [failure(source.failure), list(source.data, shown)] : pending(source),
    ),
    shown.item && detail(shown),
  );
}

function list({ serviceList, count }, shown) {
  if (count === 0) {
    const isFiltered = shown.get("q").trim() !== "";
    return notFound(isFiltered ? t`No service has this in its name.` : t`No services yet. They appear here when their instances register.`);
  }
  return [
    h(
      "nav",
      { class: "list services", "aria-label": t`Services` },
      h("div", { class: "head" }, h("span", null, t`Service`), h("span", null, t`Group`), h("span", { class: "end" }, t`Healthy`)),
      serviceList.map((service) => row(service, shown)),
    ),
    more(count, shown),
  ];
}

function row({ name, groupName, ipCount, servingCount, healthyInstanceCount }, shown) {
  const isOpen = shown.item === name && shown.get("group") === groupName;
  return h(
    "a",
    {
      key: `${groupName}@@${name}`,
      class: "row",
      "aria-current": isOpen && "true",
      href: address("services", name, { group: groupName }),
    },
    h("span", { class: "name" }, name),
    h("span", { class: "quiet" }, groupName),
    health(servingCount ?? healthyInstanceCount, ipCount),
  );
}

/** How many instances are healthy and enabled, as a bar and in numbers. */
function health(healthy, all) {
  if (all === 0) return h("span", { class: "health none" }, t`none`);
  const state = healthy === all ? "good" : healthy === 0 ? "bad" : "some";
  return h(
    "span",
    { class: `health ${state}`, title: t`${healthy} of ${all} instances are healthy and enabled` },
    h("progress", { max: all, value: healthy, "aria-hidden": "true" }),
    h("span", null, healthy, h("span", { class: "quiet" }, `/${all}`)),
  );
}

function detail(shown) {
  const service = { namespaceId: namespace(shown), groupName: shown.get("group") || "DEFAULT_GROUP", serviceName: shown.item };
  const load = async (signal) => {
    const found = await read("ns/catalog/service", service, signal);
    const pages = found.clusters.map(async (cluster) => {
      const page = { ...service, clusterName: cluster.name, pageNo: 1, pageSize: limit(shown) };
      return { ...cluster, ...(await read("ns/catalog/instances", page, signal)) };
    });
    return { ...found.service, clusters: await Promise.all(pages) };
  };
  const source = live("service", JSON.stringify([service, limit(shown)]), load);
  const editor = mayWrite(service) && source.data && serviceEditor(placeOf(service), service, source.data);
  return h(
    "section",
    { class: "pane detail", key: JSON.stringify(service), "aria-label": shown.item },
    h(
      "header",
      null,
      h("a", { class: "back", href: address("services", null, { group: null }), "aria-label": t`Close`, title: t`Close (Esc)` }),
      h("h1", null, shown.item),
      editor?.opener,
    ),
    source.data ? [failure(source.failure), about(source.data, service, shown, editor?.form)] : pending(source),
    leftOver(placeOf(service)),
  );
}

function about(found, service, shown, settings) {
  const clusters = found.clusters.filter((cluster) => cluster.count > 0);
  const key = JSON.stringify(service);
  const remove = () =>
    change(key, async () => {
      await send("DELETE", "ns/service", service);
      location.hash = address("services", null, { group: null });
    });
  const open = shown.get("show") === "subscribers" ? "subscribers" : null;
  const tab = (label, show) => h("a", { href: address("services", shown.item, { show }), "aria-current": open === show && "page" }, label);
  return [
    facts([
      [t`Group`, found.groupName],
      [t`Protect threshold`, found.protectThreshold > 0 && found.protectThreshold],
      [t`Selector`, found.selector.expression],
      [t`Metadata`, Object.keys(found.metadata).length > 0 && metadata(found.metadata)],
    ]),
    settings,
    problem(key),
    h("nav", { class: "tabs", "aria-label": t`Views of this service` }, tab(t`Instances`, null), tab(t`Subscribers`, "subscribers")),
    open ? subscribers(shown, service) : hosts(clusters, service, shown, careful(`remove ${key}`, t`Delete service`, t`Delete it now?`, remove)),
  ];
}

function hosts(clusters, service, shown, removal) {
  return [
    h(
      "div",
      { key: "instances", class: "list instances" },
      clusters.map((cluster) => instances(cluster, service, clusters.length > 1)),
    ),
    clusters.length === 0 &&
      h(
        "div",
        { class: "pad" },
        h("p", { class: "quiet" }, t`This service has no instances.`),
        mayWrite(service) && removal,
      ),
    more(Math.max(0, ...clusters.map((cluster) => cluster.count)), shown),
  ];
}

function instances(cluster, service, isOneOfSeveral) {
  const title = isOneOfSeveral || cluster.name !== "DEFAULT" ? t`Cluster ${cluster.name}` : t`Instances`;
  return [
    h("h2", { key: `cluster ${cluster.name}` }, h("span", null, title, h("span", { class: "quiet" }, ` ${number(cluster.count)}`))),
    cluster.list.map((instance) => line(instance, service)),
  ];
}

function line(instance, service) {
  const { ip, port, clusterName, healthy, enabled, ephemeral, weight } = instance;
  const key = JSON.stringify([service, clusterName, ip, port, ephemeral]);
  const named = { ...service, cluster: clusterName, ip, port, ephemeral };
  const patch = (changes) => send("PATCH", "ns/instance", { ...named, ...changes, seen: instance.fingerprint });
  const editors = mayWrite(service) && instanceEditors(placeOf(service), instance, patch);
  const [state, health] = healthy ? ["good", t`Healthy`] : ["bad", t`Unhealthy`];
  return h(
    "div",
    { class: enabled ? "row" : "row off", key },
    h("span", { class: `state ${enabled ? state : "none"}`, title: health }, enabled ? health : t`Disabled`),
    h("span", { class: "name mono" }, `${ip}:${port}`),
    h("span", { class: "quiet about" }, ephemeral ? "" : t`persistent`),
    editors
      ? h(
          "div",
          { class: "actions" },
          editors.controls,
          h(
            "button",
            {
              disabled: isUnderWay(key),
              onclick: () => change(key, () => patch({ enabled: !enabled })),
              "aria-label": `${enabled ? t`Disable` : t`Enable`} ${ip}:${port}`,
              title: enabled ? t`Clients no longer get this instance` : t`Clients get this instance again`,
            },
            enabled ? t`Disable` : t`Enable`,
          ),
        )
      : h("span", { class: "quiet" }, t`Weight`, ` ${weight}`),
    h("span", { class: "chips" }, metadata(instance.metadata)),
    editors?.forms,
    problem(key),
  );
}
