// The servers of the cluster.

import { h } from "./dom.js";
import { t } from "./language.js";
import { bytes, duration, facts, failure, number, pending } from "./parts.js";

const ROLES = { leader: t`Leader`, follower: t`Follower`, candidate: t`Candidate`, learner: t`Learner` };

/** What a cluster can do now: it needs a leader for changes, and all servers to survive as many failures as it should. */
export function summary(source) {
  if (source.failure) return { servers: source.data?.servers ?? [], state: "bad", text: t`No answer` };
  const servers = source.data?.servers ?? [];
  const up = servers.filter((server) => server.isUp).length;
  const leader = servers.find((server) => server.role === "leader");
  const isOut = source.data?.notMember;
  const state = !source.data ? "none" : isOut || !leader ? "bad" : up < servers.length ? "some" : "good";
  const text = !source.data ? t`Connecting` : isOut ? t`Not a member` : !leader ? t`No leader` : t`${up} of ${servers.length} up`;
  return { servers, up, leader, state, text };
}

const samples = [];

/** Remembers how many changes there were, for the last two minutes. */
function sample(committed) {
  const now = Date.now();
  const last = samples.at(-1);
  if (committed == null || (last && now - last.now < 1000)) return;
  samples.push({ now, committed });
  while (now - samples[0].now > 120_000) samples.shift();
}

function rates() {
  return samples.slice(1).map((one, at) => (1000 * Math.max(0, one.committed - samples[at].committed)) / (one.now - samples[at].now));
}

export function cluster(source) {
  if (source.data && source.failure) return unreachable(source);
  const { servers, up, leader, state } = summary(source);
  const last = Math.max(0, ...servers.map((server) => server.committed ?? 0));
  if (source.data) sample(last);
  const lost = servers.length - up;
  const needed = Math.floor(servers.filter((server) => server.votes).length / 2) + 1;
  const verdict = {
    good: t`All servers are up.`,
    some: lost === 1 ? t`One server is down. Changes are still possible while ${needed} are up.` : t`${lost} servers are down. Changes are still possible while ${needed} are up.`,
    bad: t`There is no leader: nothing can be changed now. Reads are answered from each server's own state.`,
  };
  return h(
    "main",
    { key: "cluster", class: "single" },
    source.data
      ? [
          h("p", { class: `verdict ${state}`, role: "status" }, source.data.notMember ?? verdict[state]),
          facts([
            [t`Leader`, leader?.address ?? t`none`],
            [t`Term`, number(Math.max(...servers.map((server) => server.term ?? 0)))],
            [t`Log entries`, number(last)],
            [t`Changes per second`, rate()],
          ]),
          h(
            "div",
            { class: "list servers" },
            h(
              "div",
              { class: "head" },
              [t`Server`, t`Role`, t`For`, t`Term`, t`Applied`, t`Behind`, t`Snapshot`].map((name) => h("span", null, name)),
            ),
            servers.map((server) => line(server, last)),
          ),
        ]
      : pending(source),
  );
}

/** The last list of the servers, when the one that knows their state does not answer. */
function unreachable(source) {
  const row = (server) =>
    h(
      "div",
      { class: "row", key: server.id },
      addressOf(server),
      server.isAsked ? h("span", { class: "state bad" }, t`No answer`) : h("span", { class: "state none" }, t`Unknown`),
    );
  return h(
    "main",
    { key: "cluster", class: "single" },
    h("p", { class: "verdict bad", role: "status" }, t`The server that has sent this page does not answer. Open the console of another one.`),
    source.failure.status !== 0 && failure(source.failure),
    h("div", { class: "list servers" }, source.data.servers.map(row)),
  );
}

function addressOf({ address, isAsked }) {
  return h("span", { class: "name mono" }, address, isAsked && h("span", { class: "chip", title: t`The server that has sent this page` }, t`this one`));
}

function rate() {
  const values = rates();
  if (values.length === 0) return "–";
  const most = Math.max(1, ...values);
  const points = values.map((value, at) => `${120 - 2 * (values.length - 1 - at)},${18 - (16 * value) / most}`);
  const now = values.at(-1);
  return [
    number(now < 10 ? Number(now.toFixed(1)) : Math.round(now)),
    " ",
    h("svg", { class: "spark", viewBox: "0 0 121 20", "aria-hidden": "true" }, h("polyline", { points: points.join(" ") })),
  ];
}

function line(server, last) {
  const { id, role, problem } = server;
  const cell = (name, ...value) => h("span", { class: "cell", "data-name": name }, value);
  const name = addressOf(server);
  if (!role) {
    return h(
      "div",
      { class: "row", key: id },
      name,
      h("span", { class: "state bad" }, t`Down`),
      h("span", { class: "quiet wide" }, problem),
    );
  }
  const behind = Math.max(0, last - server.applied);
  return h(
    "div",
    { class: "row", key: id },
    name,
    h("span", { class: `state ${role === "candidate" ? "some" : "good"} ${role}` }, ROLES[role] ?? role),
    cell(t`For`, duration(server.stateForMs)),
    cell(t`Term`, number(server.term)),
    cell(t`Applied`, number(server.applied)),
    cell(t`Behind`, behind === 0 ? h("span", { class: "quiet" }, "0") : h("b", { class: "some" }, number(behind))),
    cell(
      t`Snapshot`,
      server.snapshotIndex == null
        ? h("span", { class: "quiet" }, t`none`)
        : `${number(server.snapshotIndex)} (${bytes(server.snapshotBytes)})`,
    ),
    problem && h("p", { class: "failure" }, problem),
  );
}
