import type { JsonObject } from "quorate";
import { formatValue } from "../format";

/** The fields of a context or a payload. */
export function Values({ values }: { values: JsonObject }) {
  return (
    <dl className="values">
      {Object.entries(values).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{formatValue(value)}</dd>
        </div>
      ))}
    </dl>
  );
}
