import type { Schemas } from "quorate";
import { formatMicros } from "../../format";

type Step = Schemas["ExplainStep"];

function describe(step: Step): string {
  switch (step.step) {
    case "forwarded":
      return `forwarded it to node ${step.leader}`;
    case "appended":
      return `appended entry ${step.term}:${step.index}`;
    case "acknowledged":
      return `saw node ${step.by} acknowledge it`;
    default:
      return `${step.step} it`;
  }
}

/** The steps of a proposal through the cluster, with the time since it was accepted. */
export function Explanation({ steps }: { steps: Step[] }) {
  const total = Math.max(1, ...steps.map((step) => step.at_us));
  return (
    <ol className="lanes" aria-label="Steps of the proposal">
      {steps.map((step) => (
        <li key={JSON.stringify(step)}>
          <span>
            Node {step.node} {describe(step)}
          </span>
          <span className="bar">
            <span style={{ width: `${(100 * step.at_us) / total}%` }} />
          </span>
          <span className="number">{formatMicros(step.at_us)}</span>
        </li>
      ))}
    </ol>
  );
}
