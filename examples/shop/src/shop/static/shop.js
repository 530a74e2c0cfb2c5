// The page names no step of the saga, so a step that you add appears here by itself.

const HINTS = { sofa: "needs approval", vase: "the carrier refuses it", lamp: "sold out" };
const BUTTONS = { approve: "Approve", reject: "Reject", cancel: "Cancel order" };

const $ = (id) => document.getElementById(id);
const money = (cents) => (cents / 100).toLocaleString("en", { style: "currency", currency: "USD" });
const newKey = () => crypto.randomUUID().replaceAll("-", "").slice(-12);

let selected;
// The key changes only with the cart or after a success, so a retry cannot order twice.
let key = newKey();

function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

const badge = (state) => element("span", { className: `badge ${state}` }, state);
const note = (text) => element("small", {}, text);

async function request(path, options) {
  const response = await fetch(path, options);
  if (response.ok) return response;
  const { detail } = await response.json().catch(() => ({ detail: response.statusText }));
  const message = Array.isArray(detail) ? detail[0].msg : detail;
  throw Object.assign(new Error(message), { status: response.status });
}

/** Runs what the user has asked for, and shows its error if it fails. */
async function act(action) {
  $("error").textContent = "";
  await action().catch((error) => ($("error").textContent = error.message));
}

/** Redraws only after a change, so that a button keeps its focus. */
function draw(id, data, render) {
  const json = JSON.stringify(data);
  if ($(id).drawn !== json) $(id).replaceChildren(...render());
  $(id).drawn = json;
}

function renderArticle([sku, { name, cents }]) {
  const price = [money(cents), HINTS[sku]].filter(Boolean).join(" · ");
  const value = sku === "mug" ? 1 : 0;
  const input = element("input", { type: "number", name: sku, min: 0, max: 4, value });
  return element("label", {}, element("span", {}, name, note(price)), input);
}

function renderSummary(order) {
  const properties = { className: order.id === selected ? "row selected" : "row" };
  const text = element("span", {}, order.skus.join(", "), note(money(order.cents)));
  const row = element("button", properties, text, badge(order.state));
  row.onclick = () => (selected = order.id);
  return row;
}

function renderOrder(order, ledger) {
  const steps = order.steps.map(({ state, time_ms }) =>
    element("li", {}, state, note(new Date(time_ms).toLocaleTimeString())),
  );
  const buttons = Object.entries(BUTTONS)
    .filter(([event]) => order.allowed.includes(event))
    .map(([event, label]) => {
      const onclick = () => act(() => request(`orders/${order.id}/${event}`, { method: "POST" }));
      return element("button", { onclick, className: event === "approve" ? "primary" : "" }, label);
    });
  const reason = order.reason ? ` · ${order.reason.replaceAll("_", " ")}` : "";
  return [
    element("h2", {}, `Order ${order.id}`, badge(order.state)),
    note(`${order.customer} · ${order.skus.join(", ")} · ${money(order.cents)}${reason}`),
    element("ol", { className: order.final ? "" : "running" }, ...steps),
    element("div", { className: "actions" }, ...buttons),
    element("h3", {}, "What the services have done"),
    element("pre", {}, ledger || "nothing"),
  ];
}

async function refresh() {
  const orders = await (await request("orders")).json();
  selected ??= orders[0]?.id;
  draw("orders", [orders, selected], () => orders.map(renderSummary));
  if (!selected) return draw("order", null, () => [note("Place an order, and watch it here.")]);
  const order = await (await request(`orders/${selected}`)).json();
  const ledger = await (await request(`orders/${order.id}/ledger`)).text();
  draw("order", [order, ledger], () => renderOrder(order, ledger));
}

const catalog = await (await request("catalog")).json();
$("articles").append(...Object.entries(catalog).map(renderArticle));

$("cart").oninput = () => (key = newKey());
$("cart").onsubmit = (event) => {
  event.preventDefault();
  const { customer, card, ...quantities } = Object.fromEntries(new FormData($("cart")));
  const skus = Object.entries(quantities).flatMap(([sku, n]) => Array(Number(n)).fill(sku));
  act(async () => {
    if (skus.length === 0) throw new Error("Choose at least one article.");
    const headers = { "Content-Type": "application/json", "Idempotency-Key": key };
    const body = JSON.stringify({ customer, card, skus });
    selected = (await (await request("orders", { method: "POST", headers, body })).json()).id;
    key = newKey();
  });
};

while (true) {
  try {
    await refresh();
    $("offline").hidden = true;
  } catch (error) {
    // With PostgreSQL, a new order takes a moment to reach the cluster.
    $("offline").hidden = error.status === 404;
  }
  await new Promise((resolve) => setTimeout(resolve, 400));
}
