// The exact figures of the selected state or arrow.

import { X } from "lucide-react";
import { type ReactNode, useEffect, useRef } from "react";
import { Link } from "react-router";
import { describeCause, filterOf } from "../api/incidents";
import { Age } from "../components/Age";
import { formatCount, formatDuration } from "../format";
import { routes } from "../routes";
import type { State, Transition } from "./chart";
import type { Figures } from "./figures";
import { type Arrow, isStart, nodeName, type Pair } from "./graph";
import { describeTasks } from "./tasks";

type Select = (id: string | undefined) => void;

const seconds = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });

/** A duration with its seconds, such as "43 min (2,578 s)". */
function exactly(ms: number): string {
  if (ms < 60_000) return `${seconds.format(ms / 1000)} s`;
  return `${formatDuration(ms)} (${seconds.format(Math.round(ms / 1000))} s)`;
}

export const arrowName = ({ from, to }: { from?: string | null; to: string }) =>
  `${from ? nodeName(from) : "start"} → ${nodeName(to)}`;

function Panel({
  title,
  onSelect,
  children,
}: {
  title: string;
  onSelect: Select;
  children: ReactNode;
}) {
  const panel = useRef<HTMLElement>(null);
  const opener = useRef<Element>(null);
  // The focus moves here with each selection, and back when the panel closes.
  // biome-ignore lint/correctness/useExhaustiveDependencies: the title stands for the selection.
  useEffect(() => {
    const { activeElement } = document;
    if (activeElement !== document.body && !panel.current?.contains(activeElement)) {
      opener.current = activeElement;
    }
    if (opener.current) panel.current?.focus({ preventScroll: true });
  }, [title]);
  const close = () => {
    if (opener.current instanceof HTMLElement) opener.current.focus({ preventScroll: true });
    onSelect(undefined);
  };
  return (
    <section
      ref={panel}
      className="map-details"
      aria-label="Details"
      tabIndex={-1}
      onKeyDown={(event) => event.key === "Escape" && close()}
    >
      <header>
        <h2>{title}</h2>
        <div className="map-zoom">
          <button type="button" aria-label="Close the details" onClick={close}>
            <X />
          </button>
        </div>
      </header>
      {children}
    </section>
  );
}

function Fact({ name, children }: { name: string; children: ReactNode }) {
  return (
    <>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </>
  );
}

function List({ title, children }: { title: string; children: ReactNode[] }) {
  if (children.length === 0) return null;
  return (
    <>
      <h3>{title}</h3>
      <ul>{children}</ul>
    </>
  );
}

/** One list item for each transition: its trigger, guard, roles and spawned work. */
export function triggerItems(transitions: Transition[]) {
  return transitions.map(({ label, guard, roles, spawns }, index) => (
    <li key={index}>
      {label}
      {guard && (
        <span className="map-guard">
          {" "}
          if <code>{guard}</code>
        </span>
      )}
      {roles.length > 0 && <span className="map-guard"> by {roles.join(" or ")}</span>}
      {spawns.length > 0 && <span className="map-guard">, spawns {spawns.join(", ")}</span>}
    </li>
  ));
}

interface StateDetailsProps {
  state: State;
  figures: Figures;
  arrows: Arrow[];
  machine: string;
  onSelect: Select;
}

export function StateDetails({ state, figures, arrows, machine, onSelect }: StateDetailsProps) {
  const { direct = 0, oldestSince, usualMs, stuck, former } = figures;
  const list = (title: string, near: "from" | "to", far: "from" | "to") => (
    <List title={title}>
      {arrows
        .filter((arrow) => arrow[near] === state.path)
        .sort((a, b) => b.count - a.count)
        .map((arrow) => (
          <li key={arrow.id} className="map-row">
            <button type="button" className="map-link" onClick={() => onSelect(arrow.id)}>
              {nodeName(arrow[far])}
            </button>
            <span>
              {arrow.count > 0 ? formatCount(arrow.count) : "–"}
              {arrow.medianMs !== undefined && (
                <span className="map-guard"> · {formatDuration(arrow.medianMs)}</span>
              )}
            </span>
          </li>
        ))}
    </List>
  );
  return (
    <Panel title={state.path} onSelect={onSelect}>
      {state.description && <p>{state.description}</p>}
      {former && <p>The newest version does not have this state.</p>}
      {stuck && (
        <p className="map-warning">
          The oldest instance has waited much longer than is usual, and no timer is sure to move it
          on.
        </p>
      )}
      <dl>
        <Fact name="Instances">{formatCount(figures.instances)}</Fact>
        {direct > 0 && <Fact name="In no child">{formatCount(direct)}, of another version</Fact>}
        {oldestSince !== undefined && (
          <Fact name="Oldest">
            <Age since={oldestSince} />
          </Fact>
        )}
        {usualMs !== undefined && <Fact name="Usual wait">{exactly(usualMs)}</Fact>}
        {state.final && <Fact name="Type">final</Fact>}
        {state.parallel && <Fact name="Type">parallel</Fact>}
        {state.region === state.path && <Fact name="Type">region</Fact>}
        {Object.entries(state.spawns ?? {})
          .filter(([, names]) => names.length > 0)
          .map(([action, names]) => (
            <Fact key={action} name={`Spawns on ${action}`}>
              {names.join(", ")}
            </Fact>
          ))}
        {state.undo && <Fact name="Undone by">{state.undo}</Fact>}
        {state.commit && <Fact name="Undo log">commits it</Fact>}
        {state.compensate && <Fact name="Undo log">compensates it</Fact>}
      </dl>
      <Link to={routes.instances(machine, { state: state.path })}>Show the instances</Link>
      <List title="Incidents">
        {(figures.causes ?? []).map((cause, index) => (
          <li key={index}>
            <Link to={routes.incidents(machine, filterOf(cause))}>
              {cause.name}: {describeCause(cause)}
            </Link>
          </li>
        ))}
      </List>
      <List title="Tasks">
        {(figures.tasks ?? []).map((tasks) => (
          <li key={tasks.name}>
            <Link to={routes.tasks(machine, { task: tasks.name })}>{describeTasks([tasks])}</Link>
          </li>
        ))}
      </List>
      {list("Goes to", "from", "to")}
      {list("Comes from", "to", "from")}
    </Panel>
  );
}

export function ArrowDetails({ arrow, onSelect }: { arrow: Arrow; onSelect: Select }) {
  const pairs = [...arrow.pairs].sort(([, a], [, b]) => b - a);
  const [only] = pairs.length === 1 ? (pairs[0] ?? []) : [];
  const plain = only?.count === arrow.count && arrowName(only) === arrowName(arrow);
  return (
    <Panel title={arrowName(arrow)} onSelect={onSelect}>
      {!arrow.declared && (
        <p className="map-warning">
          The newest definition has no such transition. These instances were{" "}
          {isStart(arrow.from) ? "imported" : "forced"}, or had another version.
        </p>
      )}
      {plain ? (
        <PairFacts pair={only} />
      ) : (
        <dl>
          <Fact name="Transitions">
            {arrow.count > 0 ? formatCount(arrow.count) : "not counted yet"}
          </Fact>
        </dl>
      )}
      <List title="Declared triggers">{triggerItems(arrow.transitions)}</List>
      {!plain && (
        <List title="Counted between">
          {pairs.map(([pair, share]) => (
            <li key={arrowName(pair)}>
              <b>{arrowName(pair)}</b>
              {share < pair.count && ` (${formatCount(share)} along this arrow)`}
              <PairFacts pair={pair} />
            </li>
          ))}
        </List>
      )}
    </Panel>
  );
}

function PairFacts({ pair: { count, median_ms, p90_ms, triggers = {} } }: { pair: Pair }) {
  return (
    <dl>
      <Fact name="Transitions">{formatCount(count)}</Fact>
      {median_ms != null && <Fact name="Median time in state">{exactly(median_ms)}</Fact>}
      {p90_ms != null && <Fact name="90th percentile">{exactly(p90_ms)}</Fact>}
      {Object.entries(triggers).map(([trigger, count]) => (
        <Fact key={trigger} name={`By ${trigger}`}>
          {formatCount(count)}
        </Fact>
      ))}
    </dl>
  );
}
