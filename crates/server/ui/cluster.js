// The console's cluster page. It shows the nodes, the leader and the commit latency. Under `quorate dev`, the user can also kill nodes from this page.

import { ask, dev, follow, pause } from "./api.js";
import { chart, instanceLink, machineLink, main, make, milliseconds, number, put, section, table, tell, time } from "./parts.js";
import { way } from "./machines.js";

/** Recent data for the cluster view, collected since the page was loaded: commit rates, commit latencies, leaders and change events. */
const seen = { rates: [], times: [], leaders: [], events: [] };

export async function cluster(signal, repeat) {
  const [nodes, rate, duration, leaders, changes, trial] = Array.from({ length: 6 }, () => make("div"));
  main.replaceChildren(
    make("h1", {}, "Cluster"),
    section("Nodes", nodes),
    dev ? section("Is anything lost?", trial) : "",
    make("div", { class: "columns" }, section("Entries per second", rate), section("Commit latency", duration)),
    make("div", { class: "columns" }, section("Leaders", leaders), section("Last changes", changes)),
  );
  nodes.addEventListener("click", ({ target }) => target.dataset.order && order(target));
  trial.addEventListener("click", ({ target }) => target.dataset.writes && toggleWriter(trial));
  showWriter(trial);
  const show = () => put(changes, table(["Time", "Instance", "Change"], seen.events.map(changeRow), "Nothing has changed since this page is open."));
  show();
  follow({}, signal, (event) => {
    seen.events.unshift(event);
    seen.events.splice(8);
    show();
  }, 8);
  let last;
  await repeat(signal, dev ? 250 : 1000, async () => {
    const processes = dev ? await ask("/dev/nodes") : [];
    const status = await ask("/v1/cluster").catch((error) => {
      if (!dev) throw error;
      return { members: [], failed: processes.map(({ id }) => ({ id, reason: "" })) };
    });
    put(nodes, nodeTable(status, processes), status.members.some((node) => node.role === "leader") ? "" : noLeader(status));
    noteLeader(status);
    put(leaders, table(["Time", "Leader"], seen.leaders, "No leader was seen yet."));
    const [now, commit] = [performance.now(), Math.max(0, ...status.members.map((node) => node.commit))];
    if (last && now - last.now < 900) return;
    if (last && commit >= last.commit) add(seen.rates, ((commit - last.commit) * 1000) / (now - last.now));
    last = { now, commit };
    const slowest = status.members.reduce((found, node) => ((node.commit_p99_us ?? 0) > (found.commit_p99_us ?? 0) ? node : found), {});
    add(seen.times, (slowest.commit_p99_us ?? 0) / 1000);
    const highest = milliseconds(Math.max(...seen.times) * 1000);
    put(rate, chart(seen.rates, `${number(Math.round(seen.rates.at(-1) ?? 0))}/s now, at most ${number(Math.round(Math.max(0, ...seen.rates)))}/s in the last minute`));
    put(duration, chart(seen.times, slowest.commit_p99_us ? `99% within ${milliseconds(slowest.commit_p99_us)} in the last ten seconds, on the slowest node; the highest point is ${highest}` : "no changes in the last ten seconds"));
  });
}

const changeRow = (event) => [time(event.time_ms), event.id ? instanceLink(event.machine, event.id) : machineLink(event.machine), way(event)];

function add(values, value) {
  values.push(value);
  values.splice(0, values.length - 60);
}

function nodeTable(status, processes) {
  const rows = status.members.map((node) => [node.id, [
    `n${node.id}`,
    make("span", { class: node.role === "leader" ? "good state" : undefined }, node.disk_full ? `${node.role}, disk full` : node.role),
    // A node that has just started does not know what is committed until it hears a leader.
    number(node.term), ...(node.commit ? [node.commit, node.applied, node.lag].map(number) : ["", "", ""]), milliseconds(node.fsync_p99_us), node.api, node.version,
  ]]);
  for (const node of status.failed) {
    const process = processes.find((process) => process.id === node.id);
    const state = process && process.state !== "running" ? process.state : "no response";
    rows.push([node.id, [`n${node.id}`, make("span", { class: "bad state" }, state), "", "", "", "", "", process ? process.api : `${node.peer} (for nodes)`, process ? "" : node.reason]]);
  }
  rows.sort(([one], [other]) => one - other);
  const columns = ["Node", "Role", "#Term", "#Committed", "#Applied", "#Lag", "#Disk p99", "Address", "Version"];
  if (!dev) return table(columns, rows.map(([, row]) => row), "");
  // Put the buttons that control a node's process next to the column "Role", so that they are visible even in a narrow window.
  const withButtons = rows.map(([id, [name, role, ...rest]]) => [name, role, buttons(id, processes), ...rest]);
  return table([...columns.slice(0, 2), "Process", ...columns.slice(2)], withButtons, "");
}

function buttons(id, processes) {
  const state = processes.find((process) => process.id === id)?.state;
  const orders = { running: ["kill", "pause"], paused: ["resume", "kill"], ended: ["start"] }[state] ?? [];
  const button = (name) => make("button", { "data-order": name, "data-node": id, "aria-label": `${name} node ${id}` }, name);
  return make("span", { class: "buttons" }, orders.map(button));
}

async function order({ dataset }) {
  try {
    await ask(`/dev/nodes/${dataset.node}/${dataset.order}`, {}, 0);
  } catch (error) {
    tell(error.message);
  }
}

const noLeader = (status) => make("p", { class: "bad" }, status.members.length * 2 > status.members.length + status.failed.length
  ? "There is no leader: the nodes elect one, and changes wait."
  : "There is no majority: changes wait until more nodes run.");

/** Adds a row to the table "Leaders" when the leader changes. The row shows how long the cluster was without a leader. */
function noteLeader(status) {
  const leader = status.members.find((node) => node.role === "leader" && node.id === status.leader);
  if (!leader) {
    seen.withoutSince ??= performance.now();
    return;
  }
  const seconds = seen.withoutSince && seen.leader ? (performance.now() - seen.withoutSince) / 1000 : 0;
  if (seconds > 0 || seen.leader !== `${leader.id}:${leader.term}`) {
    const how = seconds ? `after ${seconds.toFixed(1)} s without a leader` : seen.leader ? "faster than this page can measure" : "when this page was opened";
    seen.leaders.unshift([time(Date.now()), `n${leader.id} in term ${leader.term}, ${how}`]);
    seen.leaders.splice(8);
    seen.leader = `${leader.id}:${leader.term}`;
  }
  seen.withoutSince = undefined;
}

/** The state of a test that checks for lost or duplicated writes. The test changes one instance in a loop and counts the acknowledged changes. */
const writer = { on: false, runs: false, acknowledged: 0, applied: 0, longest: 0 };

function toggleWriter(place) {
  writer.on = !writer.on;
  if (writer.on && !writer.runs) write(place);
  showWriter(place);
}

async function write(place) {
  Object.assign(writer, { runs: true, wrong: false, acknowledged: 0, checked: 0, longest: 0, id: `console-${Date.now().toString(36)}` });
  const path = `/v1/machines/lifecycle/instances/${writer.id}`;
  try {
    await ask("/v1/machines/lifecycle/instances", { id: writer.id }, Infinity);
    while (writer.on) {
      const begun = performance.now();
      await ask(`${path}/proposals`, { event: ["start", "stop", "reset"][writer.acknowledged % 3] }, Infinity);
      writer.acknowledged += 1;
      writer.longest = Math.max(writer.longest, performance.now() - begun);
      if (writer.acknowledged % 20 === 0) await check(path, place);
    }
    await check(path, place);
  } catch (error) {
    tell(error.message);
  }
  writer.on = writer.runs = false;
  showWriter(place);
}

/**
 * Checks that the number of applied changes (the test instance's revision minus 1) equals the number of acknowledged changes. Call it only while no
 * change is in flight.
 */
async function check(path, place) {
  const instance = await ask(path).catch(() => undefined);
  if (instance) Object.assign(writer, { applied: instance.revision - 1, checked: writer.acknowledged });
  if (instance && writer.applied !== writer.acknowledged) writer.wrong = true;
  showWriter(place);
  await pause(0);
}

function showWriter(place) {
  const { on, runs, acknowledged, applied, checked, longest, id, wrong } = writer;
  const good = make("strong", { class: "good" }, "None is lost, none was applied twice.");
  const bad = make("strong", { class: "bad" }, `The cluster has ${number(applied)} of ${number(checked)}. This is a bug: please report it.`);
  const result = wrong ? bad : checked ? [`The cluster has all of the first ${number(checked)}. `, good] : "";
  put(place,
    make("p", { class: "hint" }, "Start a write load, then kill or pause nodes while it runs."),
    make("div", { class: "row" }, make("button", { "data-writes": "true" }, on ? "Stop write load" : runs ? "Waiting for the last response" : "Start write load"),
      acknowledged ? make("span", { role: "status" }, `${number(acknowledged)} changes acknowledged. `, result, ` The longest took ${milliseconds(longest * 1000)}. `, instanceLink("lifecycle", id)) : ""),
  );
}
