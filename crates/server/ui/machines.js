// The pages of the web console that show state machines and their instances.

import { hasRole, request, watch } from "./api.js";
import { breakable, dateTime, el, encode, inputs, instanceLink, machineLink, main, milliseconds, number, propertyTable, render, section, showError, since, table, values } from "./parts.js";

/** Formats a change of an instance or a machine as a short description for the user. */
export function describeChange({ outcome, event, from, to, code, state, timer }) {
  if (outcome === "rejected") return el("span", { class: "bad" }, `${event ?? to} rejected in ${state}: ${code}`);
  if (outcome === "committed") return `${from} ─${event}→ ${to}`;
  const word = timer && timer !== "timeout" ? `after ${timer}` : outcome.replace("_", " ");
  return from && to ? `${from} → ${to} (${word})` : `${word} ${to ?? from ?? ""}`;
}

/** Whether the state `path` is `ancestor` or one of its descendants. */
const isWithin = (path, ancestor) => `${path}.`.startsWith(`${ancestor}.`);

/** The transitions that the state `path`, its ancestors and the top level declare for an event or a wildcard. */
function transitionsOf(definition, path, event) {
  const states = path.split(".").reduce((outer, name) => [outer[0].states[name], ...outer], [definition]);
  const applies = ({ from }) => !from || [from].flat().some((source) => isWithin(path, source));
  return states.flatMap((state) => state.on?.[event] ?? []).filter((transition) => transition !== "ignore" && applies(transition));
}

export async function machines(signal, repeat) {
  const list = el("div");
  main.replaceChildren(el("h1", {}, "Machines"), section("All machines", list));
  await repeat(signal, 3000, async () => {
    const page = await request("/v1/machines?limit=1000");
    const rows = page.machines.map((one) => [machineLink(one.machine), number(one.instances), one.version, one.description]);
    render(list, table(["Machine", "#Instances", "#Version", "Description"], rows, "No machines."),
      hasRole("definer") ? el("p", { class: "hint" }, "Add one with ", el("code", {}, "quorate apply FILE"), "; docs/machines.md explains the file.") : "");
  });
}

export async function machine(signal, repeat, name) {
  const path = `/v1/machines/${encode(name)}`;
  const [states, list, fresh] = [el("div"), el("div"), el("form")];
  const about = el("p", { class: "soft" });
  const wanted = el("input", { size: 20, required: true });
  const picture = el("img", { class: "diagram", alt: `The states of ${name} and their transitions` });
  const [shown, large] = [el("span"), el("a", { target: "_blank", title: "Open at full size" }, picture)];
  let [state, drawn, definition, limit] = [undefined, undefined, undefined, 15];
  const open = (event) => {
    event.preventDefault();
    location.hash = `#/instance/${encode(name)}/${encode(wanted.value)}`;
  };
  main.replaceChildren(
    el("h1", {}, name), about,
    section("States", el("div", { class: "scroll" }, large)),
    el("div", { class: "columns" },
      el("div", {}, section("Instances by state", states), hasRole("proposer", name) ? section("New instance", fresh) : ""),
      el("section", {}, el("h2", {}, "Oldest instances ", shown), list, el("form", { onsubmit: open }, el("label", {}, "Id", wanted), el("button", {}, "Open")))),
  );
  const refresh = async () => {
    ({ definition } = await request(path));
    about.textContent = definition.description ?? "";
    render(fresh, el("label", {}, "Id", el("input", { placeholder: "generated", size: 20 })), inputs(definition.context), el("button", {}, "Create"));
    const count = await request(`${path}/count`);
    const button = (one) => el("button", { "aria-pressed": String(one === state), "data-state": one }, one);
    const counts = Object.entries({ ...count.states, ...count.parents }).sort(([one], [other]) => (`${one}.` < `${other}.` ? -1 : 1));
    render(states, table(["State", "#Instances"], counts.map(([one, instances]) => [button(one), number(instances)]), ""));
    shown.textContent = state ? `in ${state}` : "";
    const query = new URLSearchParams({ older_than: "1ms", limit, ...(state && { state }) });
    const page = await request(`${path}/instances?${query}`);
    const rows = page.instances.map((one) => [instanceLink(name, one.id), one.state, since(one.since_ms), one.revision]);
    render(list, table(["Instance", "State", "Time in state", "#Revision"], rows, state ? `No instance is in ${state}.` : "No instances yet."),
      page.cursor && limit < 1000 ? el("button", { "data-more": "" }, "Show more") : "");
    const svg = await request(`${path}/diagram?format=svg`);
    if (svg !== drawn) {
      URL.revokeObjectURL(picture.src);
      large.href = picture.src = URL.createObjectURL(new Blob([(drawn = svg)], { type: "image/svg+xml" }));
    }
  };
  states.addEventListener("click", ({ target }) => {
    if (!target.dataset.state) return;
    state = target.dataset.state === state ? undefined : target.dataset.state;
    refresh().catch((error) => showError(error.message));
  });
  list.addEventListener("click", ({ target }) => {
    if (target.dataset.more === undefined) return;
    limit = Math.min(limit * 4, 1000);
    refresh().catch((error) => showError(error.message));
  });
  fresh.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      const created = await request(`${path}/instances`, { id: fresh.querySelector("input").value || undefined, context: values(fresh, definition.context) });
      if (created.outcome === "created") location.hash = `#/instance/${encode(name)}/${encode(created.id)}`;
      else showError(created.detail ?? `${name}/${created.id} already exists.`);
    } catch (error) {
      showError(error.message);
    }
  });
  await repeat(signal, 2000, refresh);
}

export async function instance(signal, repeat, name, id) {
  const path = `/v1/machines/${encode(name)}/instances/${encode(id)}`;
  const [state, events, history] = [el("div"), el("div", { class: "events" }), el("div")];
  const steps = el("div", { role: "status" });
  main.replaceChildren(
    el("h1", {}, machineLink(name), " / ", breakable(id)),
    el("div", { class: "columns" }, section("Current state", state), hasRole("proposer", name) ? section("Propose an event", events, steps) : ""),
    section("History", history),
  );
  let [definition, pending] = [undefined, false];
  const payload = (event) => definition.events?.[event]?.payload;
  const transitions = (event, from) => transitionsOf(definition, from, event);
  const isOpen = (transition) => !transition.roles?.length || transition.roles.some((role) => hasRole(role, name));
  const refresh = async () => {
    const now = await request(path);
    if (definition?.version !== now.version) definition = (await request(`/v1/machines/${encode(name)}?version=${now.version}`)).definition;
    render(state, propertyTable([
      ["State", el("span", { class: "state" }, now.state)], ["Revision", String(now.revision)], ["Time in state", since(now.since_ms)],
      ...(now.timers ?? []).map((timer) => [timerLabel(timer, now.state), dateTime(timer.deadline_ms)]),
      ["Version", String(now.version)], ["Context", el("pre", {}, JSON.stringify(now.context, null, 1))],
    ]));
    const form = (event) => {
      const about = transitions(event, now.state).map((transition) => transition.description).filter(Boolean).join(" ");
      const named = event.endsWith("*") && el("label", {}, "Event", el("input", { "data-name": "", required: true, size: 18, placeholder: event }));
      return el("form", { "data-event": event }, named || "", inputs(payload(event)), el("button", { disabled: pending }, event), about && el("span", { class: "hint" }, about));
    };
    const possible = now.allowed.filter((event) => transitions(event, now.state).some(isOpen));
    const hint = now.final ? "This state is final." : "No event leads out of this state.";
    render(events, possible.length ? possible.map(form) : el("span", { class: "hint" }, now.allowed.length ? "You have no role for the events of this state." : hint));
    const from = Math.max(1, now.revision - 49);
    // The definition may keep fewer transitions than that.
    const page = await request(`${path}/history?limit=200&from=${from}`).catch(() => request(`${path}/history?limit=200`));
    const rows = page.records.reverse().map((record) => [record.original_time_ms === undefined ? dateTime(record.time_ms) : `${dateTime(record.original_time_ms)} (imported)`, record.revision, describeChange(record), record.actor, record.data && el("code", {}, breakable(JSON.stringify(record.data)))]);
    render(history, table(["Time", "#Revision", "Change", "Actor", "Data"], rows, ""));
  };
  events.addEventListener("submit", async (submitted) => {
    submitted.preventDefault();
    const form = submitted.target;
    const { event } = form.dataset;
    if (pending) return;
    pending = true;
    form.querySelector("button").disabled = true;
    try {
      const named = form.querySelector("[data-name]")?.value;
      const data = payload(event) && values(form, payload(event));
      render(steps, el("p", { class: "soft" }, "Waiting for a quorum …"));
      render(steps, outcome(await request(`${path}/proposals?explain=true`, { event: named ?? event, data })));
      form.reset();
    } catch (error) {
      render(steps, el("p", { class: "bad" }, error.message));
    }
    pending = false;
    await refresh().catch((error) => showError(error.message));
  });
  watch({ machine: name, id }, signal, () => refresh().catch(() => {}));
  await repeat(signal, 5000, refresh);
}

/** Names a running timer of an instance in the state `leaf`. */
function timerLabel({ name, state }, leaf) {
  const label = { retain: "Kept until", timeout: "Times out" }[name] ?? `Timer ${name}`;
  return state && state !== leaf ? `${label} (${state})` : label;
}

/** Renders the response to a proposal, and a timeline of the steps that the proposal went through on the nodes. */
function outcome(response) {
  const isRejected = response.outcome === "rejected";
  const summary = isRejected ? `${response.code}: ${response.detail}` : `${response.outcome}: ${response.from ?? response.state} → ${response.to ?? response.state}`;
  const words = { accepted: "received the proposal", appended: "appended it to its log", committed: "committed it", applied: "applied it" };
  const text = (step) => {
    if (step.step === "forwarded") return `forwarded it to the leader, n${step.leader}`;
    return step.step === "acknowledged" ? `received the acknowledgement of n${step.by}` : words[step.step];
  };
  const line = (step) => el("li", {}, el("span", {}, milliseconds(step.at_us)), el("span", { class: "state" }, `n${step.node}`), el("span", {}, text(step)));
  const steps = response.explain ?? [];
  const isForwarded = steps.some((step) => step.step === "forwarded");
  return [el("p", { class: isRejected ? "bad" : "good" }, summary), el("ol", { class: "steps" }, steps.map(line)),
    isForwarded ? el("p", { class: "hint" }, "Times are relative to when each node received the proposal.") : ""];
}
