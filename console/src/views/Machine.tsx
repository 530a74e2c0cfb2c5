import { useCauses } from "../api/incidents";
import { useDefinition, useStatistics } from "../api/queries";
import { useTaskQueues } from "../api/tasks";
import { useMachineName } from "../components/hooks";
import { Loaded } from "../components/Notice";
import { ProcessMap } from "../map";

/** The live process map of a machine. */
export function Machine() {
  const machine = useMachineName();
  const definition = useDefinition(machine);
  const statistics = useStatistics(machine);
  const queues = useTaskQueues(machine);
  const incidents = useCauses(machine);
  const data = definition.data &&
    statistics.data && { ...definition.data, statistics: statistics.data };
  const { error, dataUpdatedAt } =
    [statistics, queues, incidents].find((it) => it.error) ?? definition;
  return (
    <Loaded query={{ data, error, dataUpdatedAt }}>
      {(all) => (
        <ProcessMap
          {...all}
          queues={queues.data?.queues}
          incidents={incidents.data}
          isStale={error !== null}
        />
      )}
    </Loaded>
  );
}
