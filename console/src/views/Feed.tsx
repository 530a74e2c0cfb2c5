import { useQuery } from "@tanstack/react-query";
import { Pause, Play } from "lucide-react";
import type { Schemas } from "quorate";
import { memo, useState } from "react";
import { Link } from "react-router";
import { useLiveEvents, useVisible } from "../api/live";
import { useMachines } from "../api/queries";
import { useClient } from "../api/session";
import { Change } from "../components/Change";
import { Form } from "../components/forms";
import { useUrlState } from "../components/hooks";
import { Empty, Loaded } from "../components/Notice";
import { Badge, Card, Table, Time } from "../components/parts";
import { Title } from "../components/Title";
import { routes } from "../routes";

const MAX_ROWS = 100;

type Filter = { machine?: string; id?: string; state?: string };
type Row = { event: Schemas["Event"]; afterGap?: boolean };

export function Feed() {
  const [{ machine, id, state }, update] = useUrlState();
  const machines = new Set(useMachines().data?.map((one) => one.machine));
  if (machine) machines.add(machine);
  const key = JSON.stringify([machine, id, state]);
  return (
    <>
      <Title>Feed</Title>
      <header className="page-header">
        <h1>Feed</h1>
        <p className="hint">The newest changes of all machines that you may read</p>
      </header>
      <div className="page">
        <Form label="Filter" className="row fields" onSubmit={update}>
          <label>
            Machine
            <select
              name="machine"
              value={machine ?? ""}
              onChange={(event) => update({ machine: event.target.value, id: "", state: "" })}
            >
              <option value="">Any</option>
              {[...machines].map((name) => (
                <option key={name}>{name}</option>
              ))}
            </select>
          </label>
          <label>
            Instance
            <input key={key} name="id" defaultValue={id} disabled={!machine} />
          </label>
          <label>
            State
            <input key={key} name="state" defaultValue={state} disabled={!machine} />
          </label>
          <button type="submit">Filter</button>
        </Form>
        <Events key={key} filter={{ machine, id, state }} />
      </div>
    </>
  );
}

function Events({ filter }: { filter: Filter }) {
  const client = useClient();
  const [isPaused, setPaused] = useState(false);
  const isActive = useVisible() && !isPaused;
  // After a pause, the newest events are read again, and the watch continues from there.
  const recent = useQuery({
    queryKey: ["events", filter],
    queryFn: ({ signal }) => client.events({ ...filter, limit: MAX_ROWS, signal }),
    enabled: isActive,
    refetchInterval: ({ state }) => state.error !== null && 3000,
    refetchOnWindowFocus: false,
    gcTime: 0,
  });
  const from = recent.data?.position;
  const [live, setLive] = useState({ from, rows: [] as Row[] });
  const enabled = isActive && recent.isSuccess && !recent.isFetching;
  const status = useLiveEvents({ ...filter, from, enabled }, (event, afterGap) =>
    setLive((old) => {
      const rows = old.from === from ? old.rows : [];
      return { from, rows: [{ event, afterGap }, ...rows].slice(0, MAX_ROWS) };
    }),
  );
  const shownStatus = isActive && status === "paused" ? "connecting" : status;
  return (
    <Card
      title="Events"
      actions={
        <>
          <Badge tone={shownStatus === "live" ? "ok" : "warn"}>{shownStatus}</Badge>
          <button type="button" onClick={() => setPaused(!isPaused)}>
            {isPaused ? <Play /> : <Pause />} {isPaused ? "Resume" : "Pause"}
          </button>
        </>
      }
    >
      <Loaded query={recent}>
        {({ events }) => {
          const loaded = events.toReversed().map((event): Row => ({ event }));
          const rows = [...(live.from === from ? live.rows : []), ...loaded].slice(0, MAX_ROWS);
          return (
            <>
              {rows.length === 0 ? (
                <Empty>No recent events.</Empty>
              ) : (
                <Table label="Newest events" columns={["Instance", "Change", "Actor", "Time"]}>
                  {rows.map((row) => (
                    <EventRow key={row.event.position} {...row} />
                  ))}
                </Table>
              )}
              <p className="hint">
                Only the end of the feed is searched. For older changes, open an instance.
              </p>
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

/** A link to the instance or the machine of an event. */
export function Subject({ event: { machine, id } }: { event: Schemas["Event"] }) {
  return (
    <Link to={id ? routes.instance(machine, id) : routes.machine(machine)}>
      {id ? `${machine}/${id}` : machine}
    </Link>
  );
}

const EventRow = memo(function EventRow({ event, afterGap }: Row) {
  return (
    <>
      <tr>
        <td className="clip">
          <Subject event={event} />
        </td>
        <td>
          <Change record={event} />
        </td>
        <td className="clip">{event.actor}</td>
        <td className="hint">
          <Time ms={event.time_ms} />
        </td>
      </tr>
      {afterGap && (
        <tr>
          <td colSpan={4} className="hint">
            Events were skipped here. Use a filter, or <code>quorate watch</code>, to see them all.
          </td>
        </tr>
      )}
    </>
  );
});
