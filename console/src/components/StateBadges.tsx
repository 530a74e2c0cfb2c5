import { describeRegion, outerState, regionsOf } from "../api/states";
import { Badge } from "./parts";

/** The state of an instance. A parallel state is followed by one badge for each of its regions. */
export function StateBadges({ state, isActive }: { state: string; isActive?: boolean }) {
  const tone = isActive ? "accent" : undefined;
  const regions = regionsOf(state);
  if (regions.length === 0) return <Badge tone={tone}>{state}</Badge>;
  return (
    <span className="regions">
      <Badge tone={tone}>{outerState(state)}</Badge>
      {regions.map((region) => (
        <span key={region.name} className={`badge region ${tone ?? ""}`} title={region.path}>
          {describeRegion(region)}
        </span>
      ))}
    </span>
  );
}
