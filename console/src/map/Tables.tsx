// The content of the map as tables, for screen readers, small screens and graphs too tangled to draw.

import { TriangleAlert } from "lucide-react";
import { countIncidents } from "../api/incidents";
import { Age } from "../components/Age";
import { formatCount, formatDuration, plural } from "../format";
import type { State } from "./chart";
import { arrowName, triggerItems } from "./Details";
import { type Figures, NO_FIGURES } from "./figures";
import { type Arrow, isInnerStart } from "./graph";
import { describeTasks } from "./tasks";

interface Props {
  /** Why the tables stand in for the map. */
  note?: string;
  states: State[];
  figures: Map<string, Figures>;
  arrows: Arrow[];
  onSelect: (id: string) => void;
}

/** A definition can have 16,384 transitions. */
const MAX_ARROWS = 1000;

const duration = (ms?: number) => (ms === undefined ? "–" : formatDuration(ms));

export function Tables({ note, states, figures, arrows, onSelect }: Props) {
  const link = (id: string, text: string) => (
    <button type="button" className="map-link" onClick={() => onSelect(id)}>
      {text}
    </button>
  );
  const rows = arrows.filter(({ from }) => !isInnerStart(from)).sort((a, b) => b.count - a.count);
  return (
    <div className="map-tables">
      {note && (
        <p className="map-note" role="status">
          {note}
        </p>
      )}
      <table>
        <caption>States</caption>
        <thead>
          <tr>
            <th>State</th>
            <th className="number">Instances</th>
            <th className="number">Oldest</th>
          </tr>
        </thead>
        <tbody>
          {states.map(({ path, final }) => {
            const { instances, oldestSince, stuck, tasks, causes } =
              figures.get(path) ?? NO_FIGURES;
            return (
              <tr key={path}>
                <td>
                  {link(path, path)} {final && <span className="map-guard">final</span>}
                  {stuck && (
                    <span className="map-stuck">
                      <TriangleAlert /> stuck
                    </span>
                  )}
                  {causes && <p className="bad">{plural(countIncidents(causes), "incident")}</p>}
                  {tasks && <p className="map-guard">{describeTasks(tasks)}</p>}
                </td>
                <td className="number">{formatCount(instances)}</td>
                <td className="number">
                  {oldestSince === undefined ? "–" : <Age since={oldestSince} />}
                </td>
              </tr>
            );
          })}
        </tbody>
      </table>
      {rows.length > 0 && (
        <table>
          <caption>
            Transitions
            {rows.length > MAX_ARROWS &&
              `: the ${formatCount(MAX_ARROWS)} most frequent of ${formatCount(rows.length)}`}
          </caption>
          <thead>
            <tr>
              <th>Transition and triggers</th>
              <th className="number">Count</th>
              <th className="number">Median time in state</th>
            </tr>
          </thead>
          <tbody>
            {rows.slice(0, MAX_ARROWS).map((arrow) => (
              <tr key={arrow.id}>
                <td>
                  {link(arrow.id, arrowName(arrow))}
                  <ul>
                    {arrow.declared ? (
                      triggerItems(arrow.transitions)
                    ) : (
                      <li>
                        {arrow.causes.join(", ")}{" "}
                        <span className="map-guard">not in the newest version</span>
                      </li>
                    )}
                  </ul>
                </td>
                <td className="number">{arrow.count > 0 ? formatCount(arrow.count) : "–"}</td>
                <td className="number">{duration(arrow.medianMs)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </div>
  );
}
