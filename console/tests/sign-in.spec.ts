import { execFile, spawn } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { copyFile, mkdir, readFile, stat, writeFile } from "node:fs/promises";
import { connect } from "node:http2";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { test as base, expect, type Page } from "@playwright/test";
import { routes } from "../src/routes";
import { expectAccessible } from "./support";
import { BINARY, type Cluster, startClusterWith } from "./support/cluster";
import {
  CLIENT_ID,
  encodePart,
  type Key,
  newKey,
  signToken,
  startProvider,
} from "./support/provider";

const EXPENSE = `
format = 1
machine = "expense"
version = 1
initial = "Open"
states.Open.on.approve = { target = "Approved", roles = ["approver"] }
states.Approved.type = "final"
tasks.pay = {}
states.Open.on.pay = "Paying"
states.Paying.invoke = { task = "pay", onDone = "Approved", onError = "Open" }
`;

/** Some of its characters must be escaped in the header (RFC 6749, section 2.3.1). */
const SECRET = "hunter2~+/:%";

async function freePort() {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  server.close();
  return port;
}

/** Starts a cluster whose provider is still down, and then the provider. */
async function start(settings: Record<string, string>) {
  const provider = await startProvider(settings.QUORATE_OIDC__CLIENT_SECRET);
  const environment = {
    QUORATE_OIDC__ISSUER: provider.issuer,
    QUORATE_OIDC__CLIENT_ID: CLIENT_ID,
    QUORATE_OIDC__SCOPES: "openid,email,offline_access",
    QUORATE_OIDC__ROLES: JSON.stringify(["*=proposer:expense", "managers=approver:expense"]),
    QUORATE_OIDC__AUTHORIZATION_PARAMETERS: "prompt=consent",
    ...settings,
  };
  const cluster = await startClusterWith(environment, 1, "--tls");
  const endpoint = cluster.endpoints[0] as string;
  const home = join(cluster.directory, "home");
  await mkdir(home);
  await copyFile(join(cluster.directory, "certs/ca.crt"), join(home, "ca.crt"));
  await writeFile(join(home, "expense.toml"), EXPENSE);
  await cluster.run("token", "create", "dev", "--role=operator", "--certificate");
  await cluster.run("apply", join(home, "expense.toml"));
  await cluster.run("create", "expense/1");
  const ca = await readFile(join(home, "ca.crt"));

  /** Returns the status and the body once it has ended. */
  async function call(path: string, token?: string, json?: object, onResponse = () => {}) {
    const session = connect(endpoint, { ca });
    const stream = session.request({
      ":path": path,
      ":method": json ? "POST" : "GET",
      "content-type": "application/json",
      ...(token && { authorization: `Bearer ${token}` }),
    });
    let status = "";
    stream.on("response", (headers) => {
      status = String(headers[":status"]);
      onResponse();
    });
    if (!stream.writableEnded) stream.end(JSON.stringify(json));
    const body = await text(stream);
    session.close();
    return { status, body };
  }

  /** Returns once a watch is open, with a promise for its end. */
  function watch(token: string) {
    return new Promise<{ ended: ReturnType<typeof call> }>((resolve) => {
      const ended = call("/v1/watch", token, undefined, () => resolve({ ended }));
    });
  }

  const key = newKey();
  const port = await freePort();
  const serve = (keys: Key[]) =>
    provider.serve(keys, [`${endpoint}/ui/`, `http://127.0.0.1:${port}/callback`]);
  expect((await call("/v1/sign-in")).status).toBe("503");
  serve([key]);
  await expect.poll(async () => (await call("/v1/sign-in")).status).toBe("200");
  const claims = (more: object = {}) => ({
    iss: provider.issuer,
    aud: CLIENT_ID,
    sub: "bob",
    exp: Date.now() / 1000 + 3600,
    ...more,
  });
  // The CLI of a person whose system trusts the endpoint, as it does a proxy's public certificate.
  const env = { HOME: home, QUORATE_ENDPOINTS: endpoint, SSL_CERT_FILE: join(home, "ca.crt") };
  return { provider, cluster, home, env, key, port, serve, call, watch, claims };
}

const test = base.extend<{
  settings: Record<string, string>;
  setup: Awaited<ReturnType<typeof start>>;
}>({
  settings: [{ QUORATE_OIDC__CLIENT_SECRET: SECRET }, { option: true }],
  async setup({ context, settings }, use) {
    // The provider's pages ask for a font on the internet.
    await context.route(
      (url) => url.hostname !== "127.0.0.1",
      (route) => route.abort(),
    );
    const setup = await start(settings);
    await use(setup);
    await setup.cluster.stop();
    setup.provider.stop();
  },
});

async function signInAs(page: Page, name: string) {
  await page.locator("[name=login]").fill(name);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
}

async function openConsoleAs(page: Page, cluster: Cluster, name: string) {
  await page.goto(cluster.url(routes.overview));
  await page.getByRole("button", { name: "Sign in with 127.0.0.1" }).click();
  await signInAs(page, name);
}

/** `doctor` fails if it has findings. */
const doctor = (cluster: Cluster): Promise<string> =>
  cluster.run("doctor", "--output=json", "--timeout=30s").catch((error) => error.stdout);

test("a person signs in to the console, approves, and stays signed in", async ({ page, setup }) => {
  const { provider, cluster } = setup;
  await page.clock.install();
  await page.goto(cluster.url(routes.instance("expense", "1")));
  const button = page.getByRole("button", { name: "Sign in with 127.0.0.1" });
  await expect(button).toBeVisible();
  await expectAccessible(page);
  await button.click();
  await signInAs(page, "ann");

  await expect(page.getByText("ann@example.com", { exact: true })).toBeVisible();
  expect(page.url()).toBe(cluster.url(routes.instance("expense", "1")));
  const approve = page.getByRole("button", { name: "approve", exact: true });
  await expect(approve).toBeVisible();
  // The first token lasts an hour. The next must also last by the browser's clock, which jumps.
  provider.settings.tokenSeconds = 7200;
  const token = () => page.evaluate(() => sessionStorage.getItem("quorate-token"));
  const first = await token();
  await page.clock.fastForward("50:00");
  await expect.poll(token).not.toBe(first);
  await approve.click();
  await page.getByRole("button", { name: /^Propose/ }).click();
  await expect(page.getByText(`ann@example.com (${provider.issuer}#ann)`)).toBeVisible();

  await page.getByRole("button", { name: "Sign out" }).click();
  await expect(button).toBeVisible();
  expect(await page.evaluate(() => JSON.stringify({ ...sessionStorage }))).not.toContain("token");
});

test("a person signs in from the CLI, which renews the session", async ({ page, setup }) => {
  const { provider, env, port, home } = setup;
  const quorate = async (...args: string[]) =>
    (await promisify(execFile)(BINARY, args, { env })).stdout;
  // The CLI renews a token that has less than a minute left, so it does that for each command.
  provider.settings.tokenSeconds = 59;
  const login = spawn(BINARY, ["login", "--no-browser", `--port=${port}`], { env });
  const output = text(login.stdout);
  for await (const line of createInterface({ input: login.stderr })) {
    if (!line.startsWith("http")) continue;
    const forged = await fetch(`http://127.0.0.1:${port}/callback?code=x&state=y`);
    expect(forged.status).toBe(400);
    await page.goto(line);
    await signInAs(page, "bob");
    break;
  }
  expect(await output).toContain("signed in as bob@example.com, with the roles: proposer:expense");
  await expect(page.getByText("return to your terminal")).toBeVisible();

  const file = join(home, ".config/quorate/sessions.json");
  const saved = await readFile(file, "utf8");
  expect((await stat(file)).mode & 0o777).toBe(0o600);
  await quorate("create", "expense/2");
  expect(await readFile(file, "utf8")).not.toBe(saved);
  await expect(quorate("propose", "expense/2", "approve")).rejects.toThrow(/approver/);
  await expect(quorate("token", "list")).rejects.toThrow(/oidc\.roles/);
  expect(await quorate("history", "expense/2", "-o", "json")).toContain(`(${provider.issuer}#bob)`);
  await quorate("logout");
  await expect(quorate("get", "expense/2")).rejects.toThrow(/certificate or a token/);

  await expect(quorate("login", "--endpoint=http://192.0.2.1")).rejects.toThrow(/unencrypted/);
  const untrusting = { env: { ...env, SSL_CERT_FILE: undefined } };
  await expect(promisify(execFile)(BINARY, ["login"], untrusting)).rejects.toThrow(
    /this system trusts; set QUORATE_CERTS/,
  );
});

test("a node neither shows nor lends its secret, and says if it is wrong", async ({
  page,
  setup,
}) => {
  const { provider, cluster, call, serve, key } = setup;
  expect((await call("/v1/sign-in")).body).not.toContain("hunter2");
  const exchange = (path: string, json: object) => call(`/v1/sign-in/${path}`, undefined, json);
  const code = { code: "x", code_verifier: "v".repeat(43), redirect_uri: "http://127.0.0.1/" };
  expect((await exchange("code", code)).body).toContain("invalid_grant");
  expect((await exchange("code", { ...code, code_verifier: "" })).status).toBe("400");
  expect((await exchange("code", { ...code, grant_type: "password" })).status).toBe("400");
  expect((await exchange("refresh", { refresh_token: "r".repeat(8000) })).status).toBe("401");
  expect((await exchange("refresh", { refresh_token: "r".repeat(17000) })).status).toBe("413");

  provider.settings.secret = "rotated";
  serve([key]);
  await openConsoleAs(page, cluster, "ann");
  await expect(page.getByRole("alert")).toContainText(/invalid_client.*oidc\.client_secret/);

  await page.goto(`${cluster.endpoints[0]}/ui/?code=x&state=forged`);
  await expect(page.getByRole("alert")).toContainText("No matching state");
});

test("a person is told that their groups were left out", async ({ page, setup }) => {
  await openConsoleAs(page, setup.cluster, "cleo");
  await page.getByText("No groups").click();
  await expect(page.getByText("has left the groups out")).toBeVisible();
  await expectAccessible(page);
});

test.describe("with a public client, and roles only for groups", () => {
  test.use({ settings: { QUORATE_OIDC__ROLES: "managers=reader" } });

  test("a person without roles is told why, and can try again", async ({ page, setup }) => {
    await openConsoleAs(page, setup.cluster, "cleo");
    await expect(page.getByRole("alert")).toContainText("has left the groups out");
    await page.context().clearCookies();
    await page.getByRole("button", { name: "Sign in with 127.0.0.1" }).click();
    await signInAs(page, "ann");
    await expect(page.getByText("ann@example.com", { exact: true })).toBeVisible();
    await expect(page.getByText("No groups")).toBeHidden();
  });
});

test("doctor reports a wrong issuer", async () => {
  const provider = await startProvider();
  provider.serve([newKey()], []);
  const environment = {
    QUORATE_OIDC__ISSUER: `${provider.issuer}/`,
    QUORATE_OIDC__CLIENT_ID: CLIENT_ID,
    QUORATE_OIDC__ROLES: "*=reader",
  };
  const cluster = await startClusterWith(environment, 1, "--tls");
  try {
    await expect.poll(() => doctor(cluster)).toMatch(/sign_in_failing.*oidc\.issuer is wrong/s);
  } finally {
    await cluster.stop();
    provider.stop();
  }
});

// Threat: a client signs in with an expired, foreign or wrongly signed ID token.
test("wrong tokens are refused", async ({ setup }) => {
  const { key, call, watch, claims, serve } = setup;
  const status = async (token: string) => (await call("/v1/events", token)).status;
  const valid = signToken(key, claims());
  expect(await status(valid)).toBe("200");

  const [header, , signature] = valid.split(".");
  const withSecret = `${encodePart({ alg: "HS256", kid: key.kid })}.${encodePart(claims())}`;
  const wrong = {
    expired: signToken(key, claims({ exp: Date.now() / 1000 - 1 })),
    "long expired": signToken(key, claims({ exp: 1 })),
    "without expiry": signToken(key, claims({ exp: undefined })),
    "not yet valid": signToken(key, claims({ nbf: Date.now() / 1000 + 600 })),
    "of another issuer": signToken(key, claims({ iss: "https://other.example" })),
    "for another audience": signToken(key, claims({ aud: "other" })),
    "without audience": signToken(key, claims({ aud: undefined })),
    "without subject": signToken(key, claims({ sub: "" })),
    unsigned: `${encodePart({ alg: "none" })}.${encodePart(claims())}.`,
    "with a shared secret": `${withSecret}.${createHmac("sha256", "secret").update(withSecret).digest("base64url")}`,
    "with an unknown key": signToken(newKey(), claims()),
    "with another key of the same id": signToken({ ...newKey(), kid: key.kid }, claims()),
    altered: `${header}.${encodePart(claims({ groups: ["managers"] }))}.${signature}`,
  };
  for (const [name, token] of Object.entries(wrong)) {
    // Making keys blocks the provider, so on a busy host a fetch may have just timed out.
    await expect.poll(() => status(token), name).toBe("401");
  }

  const unsupported = await call("/v1/events", wrong["with a shared secret"]);
  expect(unsupported.body).toContain("its algorithm `HS256` is not one of RS256");

  const { ended } = await watch(valid);
  const rotated = (["RS256", "ES256", "ES512", "EdDSA", "Ed25519"] as const).map(newKey);
  serve(rotated);
  for (const next of rotated) expect(await status(signToken(next, claims()))).toBe("200");
  expect(await status(valid)).toBe("401");
  expect((await ended).body).toContain("has withdrawn its key");
});

test("a provider that is down stops only the keys that are not known yet", async ({ setup }) => {
  const { provider, cluster, key, call, claims } = setup;
  provider.goDown();
  expect((await call("/v1/events", signToken(newKey(), claims()))).status).toBe("503");
  expect((await call("/v1/events", signToken(key, claims()))).status).toBe("200");
  expect((await call("/v1/sign-in/refresh", undefined, { refresh_token: "r" })).status).toBe("504");
  expect(await doctor(cluster)).toContain("until the last keys reach oidc.max_key_age");
  const { token } = JSON.parse(
    await cluster.run("token", "create", "ci", "--role=reader", "-o", "json"),
  );
  expect((await call("/v1/events", token)).status).toBe("200");
});

test.describe("with a short oidc.max_key_age", () => {
  test.use({ settings: { QUORATE_OIDC__MAX_KEY_AGE: "1s" } });

  test("old keys are not trusted until the provider is back", async ({ setup }) => {
    const { provider, cluster, key, call, watch, claims, serve } = setup;
    const token = signToken(key, claims());
    const status = async () => (await call("/v1/events", token)).status;
    const { ended } = await watch(token);
    provider.goDown();
    expect((await ended).body).toContain("cannot fetch the keys");
    expect(await status()).toBe("503");
    expect(await doctor(cluster)).toContain("None of its tokens are accepted");
    expect((await call("/readyz")).status).toBe("200");
    serve([key]);
    await expect.poll(status).toBe("200");
    expect(await doctor(cluster)).not.toContain("sign_in_failing");
  });
});

test("watches and polls end when their credential does", async ({ setup }) => {
  const { cluster, key, call, claims } = setup;
  const poll = { worker: "w", tasks: ["pay"] };
  async function expectEnd(issue: (seconds: number) => Promise<string>, seconds = 2) {
    const token = await issue(seconds);
    const [watch, polled] = await Promise.all([
      call("/v1/watch", token),
      call("/v1/machines/expense/tasks/poll?wait=60s", token, poll),
    ]);
    // On a busy host, the token may expire before the requests arrive.
    if (watch.status === "401" && seconds < 30) return expectEnd(issue, 2 * seconds);
    expect([watch.status, polled.status], polled.body).toEqual(["200", "401"]);
    expect(watch.body).toMatch(/event: end\n.*has expired/);
    expect((await call("/v1/events", token)).body).toContain("has expired");
  }
  await Promise.all([
    expectEnd(async (seconds) => signToken(key, claims({ exp: Date.now() / 1000 + seconds }))),
    expectEnd(async (seconds) => {
      const flags = ["--role=proposer", `--expires-in=${seconds}s`, "--output=json"];
      return JSON.parse(await cluster.run("token", "create", `short${seconds}`, ...flags)).token;
    }),
  ]);
});
