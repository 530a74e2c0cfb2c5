import type { Schemas } from "quorate";
import { Link } from "react-router";
import { useMachines, useStatistics } from "../api/queries";
import { Age } from "../components/Age";
import { useUrlState } from "../components/hooks";
import { Empty, Loaded } from "../components/Notice";
import { Badge } from "../components/parts";
import { Title } from "../components/Title";
import { formatCount, plural } from "../format";
import { routes } from "../routes";

/** Only this many cards read statistics, because each polls. */
const MAX_DETAILED = 12;
const MAX_STATES = 5;

export function Machines() {
  const [{ name = "" }, update] = useUrlState();
  return (
    <>
      <Title>Machines</Title>
      <header className="page-header">
        <h1>Machines</h1>
      </header>
      <div className="page">
        <div className="row">
          <input
            type="search"
            aria-label="Filter machines by name"
            placeholder="Filter by name"
            defaultValue={name}
            onChange={(event) => update({ name: event.target.value }, { replace: true })}
          />
        </div>
        <Loaded query={useMachines()}>
          {(all) => {
            if (all.length === 0) return <NoMachines />;
            const machines = all
              .filter(({ machine }) => machine.toLowerCase().includes(name.toLowerCase()))
              .sort((one, other) => Number(one.instances === 0) - Number(other.instances === 0));
            if (machines.length === 0) return <Empty>No machine matches.</Empty>;
            return (
              <div className="machines">
                {machines.map((summary, index) => (
                  <MachineCard key={summary.machine} {...summary} detailed={index < MAX_DETAILED} />
                ))}
              </div>
            );
          }}
        </Loaded>
      </div>
    </>
  );
}

export function NoMachines() {
  return (
    <Empty>
      There is no machine yet, or none that you may read. Write one with{" "}
      <code>quorate init order shop</code>, and deploy it with <code>quorate apply shop.toml</code>.
      <br />
      Or try the built-in machine <Link to={routes.instances("lifecycle")}>lifecycle</Link>.
    </Empty>
  );
}

export function MachineCard(props: Schemas["MachineSummary"] & { detailed: boolean }) {
  return (
    <article className="card">
      <header>
        <h2>
          <Link to={routes.machine(props.machine)}>{props.machine}</Link>
        </h2>
        <span className="hint">
          {plural(props.instances, "instance")} <Badge>v{props.version}</Badge>
        </span>
      </header>
      {props.description && <p className="hint">{props.description}</p>}
      {props.detailed && props.instances > 0 && <Waiting machine={props.machine} />}
    </article>
  );
}

/** The states in which the most instances wait. */
function Waiting({ machine }: { machine: string }) {
  const { data } = useStatistics(machine);
  if (!data) return null;
  const states = data.states
    .filter((state) => state.oldest_since_ms != null)
    .sort((one, other) => other.instances - one.instances)
    .slice(0, MAX_STATES);
  if (states.length === 0) return <p className="hint">All instances are in a final state.</p>;
  return (
    <ul className="bars">
      {states.map(({ state, instances, oldest_since_ms }) => (
        <li key={state}>
          <Link to={routes.instances(machine, { state })}>{state}</Link>
          <span className="bar">
            <span style={{ width: `${(100 * instances) / (states[0]?.instances ?? 1)}%` }} />
          </span>
          <span className="number">{formatCount(instances)}</span>
          <span className="hint number">
            oldest <Age since={oldest_since_ms ?? data.time_ms} />
          </span>
        </li>
      ))}
    </ul>
  );
}
