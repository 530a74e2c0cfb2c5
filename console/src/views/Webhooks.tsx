import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { readOptions } from "../api/health";
import { collect, REFRESH_MS } from "../api/queries";
import { useClient } from "../api/session";
import { useWrite } from "../api/writes";
import { Age } from "../components/Age";
import { Change } from "../components/Change";
import { DialogButtons, Form, SubmitButton } from "../components/forms";
import { useUrlState } from "../components/hooks";
import { Empty, ErrorNotice, Loaded, ResultNotice } from "../components/Notice";
import { Badge, Card, Dialog, Table } from "../components/parts";
import { formatCount, plural } from "../format";
import { routes } from "../routes";
import { Subject } from "./Feed";

const PAGE_SIZE = 50;

type Webhook = Schemas["WebhookStatus"];

export function Webhooks() {
  const client = useClient();
  const [{ name }] = useUrlState();
  const query = useQuery({
    queryKey: ["webhooks"],
    queryFn: async (context) => (await client.webhooks.list(readOptions(context))).webhooks,
    refetchInterval: REFRESH_MS,
  });
  const webhooks = query.data ?? [];
  // The default is chosen once, so that the buttons never change their webhook under the pointer.
  const [initial, setInitial] = useState<string>();
  const first = webhooks.find((one) => one.parked > 0) ?? webhooks[0];
  if (first && initial === undefined) setInitial(first.name);
  const selected = webhooks.find((one) => one.name === (name ?? initial));
  return (
    <>
      <title>Webhooks · Quorate</title>
      <header className="page-header">
        <h1>Webhooks</h1>
      </header>
      <div className="page">
        <Card title="Deliveries">
          <Loaded query={query}>
            {() =>
              webhooks.length ? (
                <Table
                  label="Webhooks"
                  columns={["Name", "State", "#Lag", "#Parked", "URL", "Filter", "Current error"]}
                >
                  {webhooks.map((webhook) => (
                    <WebhookRow key={webhook.name} webhook={webhook} />
                  ))}
                </Table>
              ) : (
                <Empty>
                  There are no webhooks. See <code>quorate webhook --help</code>.
                </Empty>
              )
            }
          </Loaded>
        </Card>
        {selected && <Parked key={selected.name} webhook={selected} />}
      </div>
    </>
  );
}

function WebhookRow({ webhook }: { webhook: Webhook }) {
  const { name, state, error, url } = webhook;
  const filter = Object.entries(webhook.filter ?? {}).map((pair) => pair.join(" "));
  const isFailing = state === "active" && error != null;
  const tone = isFailing || state === "paused" ? "warn" : state === "active" ? "ok" : "danger";
  return (
    <tr>
      <td>
        <Link to={routes.webhook(name)}>{name}</Link>
      </td>
      <td>
        <Badge tone={tone}>{isFailing ? "failing" : state}</Badge>
      </td>
      <td className="number">{formatCount(webhook.lag)}</td>
      <td className="number">{formatCount(webhook.parked)}</td>
      <td className="clip mono" title={url}>
        {url}
      </td>
      <td className="clip">{filter.join(", ") || "all events"}</td>
      <td className="wrap">{error}</td>
    </tr>
  );
}

function Parked({ webhook: { name, parked, state } }: { webhook: Webhook }) {
  const client = useClient();
  const [limit, setLimit] = useState(PAGE_SIZE);
  const [toDiscard, setToDiscard] = useState<string>();
  const query = useQuery({
    queryKey: ["parked", name, limit],
    queryFn: (context) => collect(client.webhooks.parked(name, readOptions(context)), limit),
    refetchInterval: REFRESH_MS,
    placeholderData: keepPreviousData,
  });
  const redeliver = useWrite(["redeliver", name], (selection: Schemas["SelectParked"], identity) =>
    client.webhooks.redeliver(name, { ...selection, ...identity }),
  );
  const discard = useWrite(["discard", name], (id: string, identity) =>
    client.webhooks.discard(name, { id, ...identity }),
  );
  const close = () => setToDiscard(undefined);
  return (
    <Card
      title={`Parked events of ${name}`}
      actions={
        parked > 0 && (
          <button type="button" onClick={() => redeliver.mutate({ all: true })}>
            Redeliver all
          </button>
        )
      }
    >
      <ErrorNotice error={redeliver.error} />
      {redeliver.data && (
        <ResultNotice isRetry={redeliver.isRetry}>
          Queued {plural(redeliver.data.events, "event")} for redelivery.
          {state !== "active" && ` Nothing is sent while the webhook is ${state}.`}
        </ResultNotice>
      )}
      <Loaded query={query}>
        {(events) =>
          events.length ? (
            <Table
              label="Parked events"
              columns={["Instance", "Actions", "Change", "#Attempts", "Failed", "Error"]}
            >
              {events.map(({ id, event, attempts, failed_ms, error, redelivering }) => (
                <tr key={id}>
                  <td className="clip">
                    <Subject event={event} />
                  </td>
                  <td>
                    <div className="row">
                      <button
                        type="button"
                        onClick={() => redelivering || redeliver.mutate({ id })}
                      >
                        {redelivering ? "Queued" : "Redeliver"}
                      </button>
                      <button type="button" onClick={() => setToDiscard(id)}>
                        Discard…
                      </button>
                    </div>
                  </td>
                  <td>
                    <Change record={event} />
                  </td>
                  <td className="number">{attempts}</td>
                  <td>
                    <Age since={failed_ms} /> ago
                  </td>
                  <td className="wrap">{error}</td>
                </tr>
              ))}
            </Table>
          ) : (
            <Empty>No parked events. An event is parked when its last attempt has failed.</Empty>
          )
        }
      </Loaded>
      {parked > limit && (
        <button type="button" onClick={() => setLimit(2 * limit)}>
          Show more
        </button>
      )}
      {toDiscard !== undefined && (
        <Dialog title="Discard this event?" onClose={close}>
          <Form label="Discard" onSubmit={() => discard.mutate(toDiscard, { onSuccess: close })}>
            <p>The receiver will never get it.</p>
            <ErrorNotice error={discard.error} />
            <DialogButtons onClose={close}>
              <SubmitButton isPending={discard.isPending} className="destructive">
                Discard
              </SubmitButton>
            </DialogButtons>
          </Form>
        </Dialog>
      )}
    </Card>
  );
}
