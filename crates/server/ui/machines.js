// The pages of the web console that show state machines and their instances.

import { ask, follow, may } from "./api.js";
import { breakable, facts, inputs, instanceLink, machineLink, main, make, milliseconds, moment, number, put, quoted, section, since, table, tell, values } from "./parts.js";

/** Formats a change of an instance or a machine as a short description for the user. */
export function way({ outcome, event, from, to, code, state }) {
  if (outcome === "rejected") return make("span", { class: "bad" }, `${event ?? to} rejected in ${state}: ${code}`);
  if (outcome === "committed") return `${from} ─${event}→ ${to}`;
  const word = outcome.replace("_", " ");
  return from && to ? `${from} → ${to} (${word})` : `${word} ${to ?? from ?? ""}`;
}

export async function machines(signal, repeat) {
  const list = make("div");
  main.replaceChildren(make("h1", {}, "Machines"), section("All machines", list));
  await repeat(signal, 3000, async () => {
    const page = await ask("/v1/machines?limit=1000");
    const rows = page.machines.map((one) => [machineLink(one.machine), number(one.instances), one.version, one.description]);
    put(list, table(["Machine", "#Instances", "#Version", "Description"], rows, "There is no machine."),
      may("definer") ? make("p", { class: "hint" }, "Add one with ", make("code", {}, "quorate apply FILE"), "; docs/machines.md explains the file.") : "");
  });
}

export async function machine(signal, repeat, name) {
  const path = `/v1/machines/${quoted(name)}`;
  const [states, list, fresh] = [make("div"), make("div"), make("form")];
  const about = make("p", { class: "soft" });
  const wanted = make("input", { size: 20, required: true });
  const picture = make("img", { class: "diagram", alt: `The states of ${name} and the ways between them` });
  const [shown, large] = [make("span"), make("a", { target: "_blank", title: "Show it alone, in its full size" }, picture)];
  let [state, drawn, definition, limit] = [undefined, undefined, undefined, 15];
  const open = (event) => {
    event.preventDefault();
    location.hash = `#/instance/${quoted(name)}/${quoted(wanted.value)}`;
  };
  main.replaceChildren(
    make("h1", {}, name), about,
    section("States", make("div", { class: "scroll" }, large)),
    make("div", { class: "columns" },
      make("div", {}, section("Instances by state", states), may("proposer", name) ? section("New instance", fresh) : ""),
      make("section", {}, make("h2", {}, "Longest in their state ", shown), list, make("form", { onsubmit: open }, make("label", {}, "Id", wanted), make("button", {}, "Open")))),
  );
  const look = async () => {
    ({ definition } = await ask(path));
    about.textContent = definition.description ?? "";
    put(fresh, make("label", {}, "Id", make("input", { placeholder: "chosen by the server", size: 20 })), inputs(definition.context), make("button", {}, "Create"));
    const count = await ask(`${path}/count`);
    const button = (one) => make("button", { "aria-pressed": String(one === state), "data-state": one }, one);
    put(states, table(["State", "#Instances"], Object.entries(count.states).map(([one, instances]) => [button(one), number(instances)]), ""));
    shown.textContent = state ? `in ${state}` : "";
    const query = new URLSearchParams({ older_than: "1ms", limit, ...(state && { state }) });
    const page = await ask(`${path}/instances?${query}`);
    const rows = page.instances.map((one) => [instanceLink(name, one.id), one.state, since(one.since_ms), one.revision]);
    put(list, table(["Instance", "State", "In it for", "#Revision"], rows, state ? `No instance is in ${state}.` : "There is no instance yet."),
      page.cursor && limit < 1000 ? make("button", { "data-more": "" }, "Show more") : "");
    const svg = await ask(`${path}/diagram?format=svg`);
    if (svg !== drawn) {
      URL.revokeObjectURL(picture.src);
      large.href = picture.src = URL.createObjectURL(new Blob([(drawn = svg)], { type: "image/svg+xml" }));
    }
  };
  states.addEventListener("click", ({ target }) => {
    if (!target.dataset.state) return;
    state = target.dataset.state === state ? undefined : target.dataset.state;
    look().catch((error) => tell(error.message));
  });
  list.addEventListener("click", ({ target }) => {
    if (target.dataset.more === undefined) return;
    limit = Math.min(limit * 4, 1000);
    look().catch((error) => tell(error.message));
  });
  fresh.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      const created = await ask(`${path}/instances`, { id: fresh.querySelector("input").value || undefined, context: values(fresh, definition.context) });
      if (created.outcome === "created") location.hash = `#/instance/${quoted(name)}/${quoted(created.id)}`;
      else tell(created.detail ?? `${name}/${created.id} exists already.`);
    } catch (error) {
      tell(error.message);
    }
  });
  await repeat(signal, 2000, look);
}

export async function instance(signal, repeat, name, id) {
  const path = `/v1/machines/${quoted(name)}/instances/${quoted(id)}`;
  const [state, events, history] = [make("div"), make("div", { class: "events" }), make("div")];
  const steps = make("div", { role: "status" });
  main.replaceChildren(
    make("h1", {}, machineLink(name), " / ", breakable(id)),
    make("div", { class: "columns" }, section("Now", state), may("proposer", name) ? section("Propose an event", events, steps) : ""),
    section("History", history),
  );
  let [definition, waits] = [undefined, false];
  const payload = (event) => definition.events?.[event]?.payload;
  const ways = (event, from) => [definition.states[from].on?.[event] ?? definition.on?.[event]].flat();
  const isOpen = (way) => !way.roles?.length || way.roles.some((role) => may(role, name));
  const look = async () => {
    const now = await ask(path);
    if (definition?.version !== now.version) definition = (await ask(`/v1/machines/${quoted(name)}?version=${now.version}`)).definition;
    put(state, facts([
      ["State", make("span", { class: "state" }, now.state)], ["Revision", String(now.revision)], ["In this state", since(now.since_ms)],
      ...(now.deadline_ms ? [[now.final ? "Kept until" : "Times out", moment(now.deadline_ms)]] : []),
      ["Version", String(now.version)], ["Context", make("pre", {}, JSON.stringify(now.context, null, 1))],
    ]));
    const form = (event) => {
      const about = ways(event, now.state).map((way) => way.description).filter(Boolean).join(" ");
      return make("form", { "data-event": event }, inputs(payload(event)), make("button", { disabled: waits }, event), about && make("span", { class: "hint" }, about));
    };
    const possible = now.allowed.filter((event) => ways(event, now.state).some(isOpen));
    const hint = now.final ? "This state is final." : "No event leads out of this state.";
    put(events, possible.length ? possible.map(form) : make("span", { class: "hint" }, now.allowed.length ? "You have no role for the events of this state." : hint));
    const from = Math.max(1, now.revision - 49);
    // The oldest records may have been deleted to make room.
    const page = await ask(`${path}/history?limit=200&from=${from}`).catch(() => ask(`${path}/history?limit=200`));
    const rows = page.records.reverse().map((record) => [moment(record.time_ms), record.revision, way(record), record.actor, record.data && make("code", {}, breakable(JSON.stringify(record.data)))]);
    put(history, table(["Time", "#Revision", "Change", "By", "Data"], rows, ""));
  };
  events.addEventListener("submit", async (submitted) => {
    submitted.preventDefault();
    const form = submitted.target;
    const { event } = form.dataset;
    if (waits) return;
    waits = true;
    form.querySelector("button").disabled = true;
    try {
      const data = payload(event) && values(form, payload(event));
      put(steps, make("p", { class: "soft" }, "Waiting for a majority of the nodes …"));
      put(steps, outcome(await ask(`${path}/proposals?explain=true`, { event, data })));
      form.reset();
    } catch (error) {
      put(steps, make("p", { class: "bad" }, error.message));
    }
    waits = false;
    await look().catch((error) => tell(error.message));
  });
  follow({ machine: name, id }, signal, () => look().catch(() => {}));
  await repeat(signal, 5000, look);
}

/** Renders the answer to a proposal, and a timeline of the steps that the proposal went through on the nodes. */
function outcome(answer) {
  const isRejected = answer.outcome === "rejected";
  const said = isRejected ? `${answer.code}: ${answer.detail}` : `${answer.outcome}: ${answer.from ?? answer.state} → ${answer.to ?? answer.state}`;
  const words = { accepted: "received the proposal", appended: "wrote it into its log", committed: "saw it on a majority of the disks", applied: "made the transition" };
  const text = (step) => {
    if (step.step === "forwarded") return `sent it to the leader, n${step.leader}`;
    return step.step === "acknowledged" ? `knows that n${step.by} has it on disk` : words[step.step];
  };
  const line = (step) => make("li", {}, make("span", {}, milliseconds(step.at_us)), make("span", { class: "state" }, `n${step.node}`), make("span", {}, text(step)));
  const steps = answer.explain ?? [];
  const isForwarded = steps.some((step) => step.step === "forwarded");
  return [make("p", { class: isRejected ? "bad" : "good" }, said), make("ol", { class: "steps" }, steps.map(line)),
    isForwarded ? make("p", { class: "hint" }, "Each node counts from the moment when it got the proposal.") : ""];
}
