import { useDefinition, useStatistics } from "../api/queries";
import { useMachineName } from "../components/hooks";
import { Loaded } from "../components/Notice";
import { ProcessMap } from "../map";

/** The live process map of a machine. */
export function Machine() {
  const machine = useMachineName();
  const definition = useDefinition(machine);
  const statistics = useStatistics(machine);
  const data = definition.data &&
    statistics.data && { ...definition.data, statistics: statistics.data };
  const { error, dataUpdatedAt } = statistics.error ? statistics : definition;
  return (
    <Loaded query={{ data, error, dataUpdatedAt }}>
      {(all) => <ProcessMap {...all} isStale={error !== null} />}
    </Loaded>
  );
}
