// The console's cluster page. It shows the nodes, the leader and the commit latency. Under `quorate dev`, the user can also kill nodes from this page.

import { dev, request, sleep, watch } from "./api.js";
import { chart, el, instanceLink, machineLink, main, milliseconds, number, render, section, showError, table, time } from "./parts.js";
import { describeChange } from "./machines.js";

/** Recent data for the cluster view, collected since the page was loaded: commit rates, commit latencies, leaders and change events. */
const seen = { rates: [], times: [], leaders: [], events: [] };

export async function cluster(signal, repeat) {
  const [nodes, rate, duration, leaders, changes, loadTest] = Array.from({ length: 6 }, () => el("div"));
  main.replaceChildren(
    el("h1", {}, "Cluster"),
    section("Nodes", nodes),
    dev ? section("Write load", loadTest) : "",
    el("div", { class: "columns" }, section("Entries per second", rate), section("Commit latency", duration)),
    el("div", { class: "columns" }, section("Leaders", leaders), section("Recent changes", changes)),
  );
  nodes.addEventListener("click", ({ target }) => target.dataset.action && controlNode(target));
  loadTest.addEventListener("click", ({ target }) => target.dataset.writes && toggleWriter(loadTest));
  showWriter(loadTest);
  const show = () => render(changes, table(["Time", "Instance", "Change"], seen.events.map(changeRow), "No changes since this page was opened."));
  show();
  watch({}, signal, (event) => {
    seen.events.unshift(event);
    seen.events.splice(8);
    show();
  }, 8);
  let last;
  await repeat(signal, dev ? 250 : 1000, async () => {
    const processes = dev ? await request("/dev/nodes") : [];
    const status = await request("/v1/cluster").catch((error) => {
      if (!dev) throw error;
      return { members: [], failed: processes.map(({ id }) => ({ id, reason: "" })) };
    });
    render(nodes, nodeTable(status, processes), status.members.some((node) => node.role === "leader") ? "" : noLeader(status), storage(status));
    noteLeader(status);
    render(leaders, table(["Time", "Leader"], seen.leaders, "No leader seen yet."));
    const [now, commit] = [performance.now(), Math.max(0, ...status.members.map((node) => node.commit))];
    if (last && now - last.now < 900) return;
    if (last && commit >= last.commit) add(seen.rates, ((commit - last.commit) * 1000) / (now - last.now));
    last = { now, commit };
    const slowest = status.members.reduce((found, node) => ((node.commit_p99_us ?? 0) > (found.commit_p99_us ?? 0) ? node : found), {});
    add(seen.times, (slowest.commit_p99_us ?? 0) / 1000);
    const highest = milliseconds(Math.max(...seen.times) * 1000);
    render(rate, chart(seen.rates, `${number(Math.round(seen.rates.at(-1) ?? 0))}/s now; peak ${number(Math.round(Math.max(0, ...seen.rates)))}/s in the last minute`));
    render(duration, chart(seen.times, slowest.commit_p99_us ? `p99 ${milliseconds(slowest.commit_p99_us)} over the last ten seconds on the slowest node; peak ${highest}` : "no changes in the last ten seconds"));
  });
}

function storage({ storage }) {
  if (!storage) return "";
  const mebibytes = (bytes) => `${number(Math.round(bytes / 2 ** 20))} MiB`;
  const { used_bytes: used, feed_bytes: feed, settings } = storage;
  const text = `Storage: ${mebibytes(used)} of a quota of ${mebibytes(settings.quota_bytes)}; the feed has ${mebibytes(feed)}.`;
  return el("p", { class: used >= 0.8 * settings.quota_bytes ? "bad" : "hint" }, text);
}

const changeRow = (event) => [time(event.time_ms), event.id ? instanceLink(event.machine, event.id) : machineLink(event.machine), describeChange(event)];

function add(values, value) {
  values.push(value);
  values.splice(0, values.length - 60);
}

function nodeTable(status, processes) {
  const rows = status.members.map((node) => [node.id, [
    `n${node.id}`,
    el("span", { class: node.role === "leader" ? "good state" : undefined }, node.disk_full ? `${node.role}, disk full` : node.role),
    // A node that has just started does not know what is committed until it hears from a leader.
    number(node.term), ...(node.commit ? [node.commit, node.applied, node.lag].map(number) : ["", "", ""]), milliseconds(node.fsync_p99_us), node.api, node.version,
  ]]);
  for (const node of status.failed) {
    const process = processes.find((process) => process.id === node.id);
    const state = process && process.state !== "running" ? process.state : "no response";
    rows.push([node.id, [`n${node.id}`, el("span", { class: "bad state" }, state), "", "", "", "", "", process ? process.api : `${node.peer} (peer)`, process ? "" : node.reason]]);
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
  const actions = { running: ["kill", "pause"], paused: ["resume", "kill"], ended: ["start"] }[state] ?? [];
  const button = (name) => el("button", { "data-action": name, "data-node": id, "aria-label": `${name} node ${id}` }, name);
  return el("span", { class: "buttons" }, actions.map(button));
}

async function controlNode({ dataset }) {
  try {
    await request(`/dev/nodes/${dataset.node}/${dataset.action}`, {}, 0);
  } catch (error) {
    showError(error.message);
  }
}

const noLeader = (status) => el("p", { class: "bad" }, status.members.length * 2 > status.members.length + status.failed.length
  ? "No leader: writes are waiting for an election."
  : "No quorum: writes are waiting until more nodes are up.");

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

function toggleWriter(target) {
  writer.on = !writer.on;
  if (writer.on && !writer.runs) write(target);
  showWriter(target);
}

async function write(target) {
  Object.assign(writer, { runs: true, wrong: false, acknowledged: 0, checked: 0, longest: 0, id: `console-${Date.now().toString(36)}` });
  const path = `/v1/machines/lifecycle/instances/${writer.id}`;
  try {
    await request("/v1/machines/lifecycle/instances", { id: writer.id }, Infinity);
    while (writer.on) {
      const startedAt = performance.now();
      await request(`${path}/proposals`, { event: ["start", "stop", "reset"][writer.acknowledged % 3] }, Infinity);
      writer.acknowledged += 1;
      writer.longest = Math.max(writer.longest, performance.now() - startedAt);
      if (writer.acknowledged % 20 === 0) await check(path, target);
    }
    await check(path, target);
  } catch (error) {
    showError(error.message);
  }
  writer.on = writer.runs = false;
  showWriter(target);
}

/**
 * Checks that the number of applied changes (the test instance's revision minus 1) equals the number of acknowledged changes. Call it only while no
 * change is in flight.
 */
async function check(path, target) {
  const instance = await request(path).catch(() => undefined);
  if (instance) Object.assign(writer, { applied: instance.revision - 1, checked: writer.acknowledged });
  if (instance && writer.applied !== writer.acknowledged) writer.wrong = true;
  showWriter(target);
  await sleep(0);
}

function showWriter(target) {
  const { on, runs, acknowledged, applied, checked, longest, id, wrong } = writer;
  const good = el("strong", { class: "good" }, "None lost, none applied twice.");
  const bad = el("strong", { class: "bad" }, `The cluster has ${number(applied)} of ${number(checked)}. This is a bug: please report it.`);
  const result = wrong ? bad : checked ? [`The cluster has all of the first ${number(checked)}. `, good] : "";
  render(target,
    el("p", { class: "hint" }, "Start a write load, then kill or pause nodes while it runs."),
    el("div", { class: "row" }, el("button", { "data-writes": "true" }, on ? "Stop write load" : runs ? "Waiting for the last response" : "Start write load"),
      acknowledged ? el("span", { role: "status" }, `${number(acknowledged)} changes acknowledged. `, result, ` Slowest: ${milliseconds(longest * 1000)}. `, instanceLink("lifecycle", id)) : ""),
  );
}
