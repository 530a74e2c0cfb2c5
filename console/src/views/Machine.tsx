import { useDefinition, useStatistics } from "../api/queries";
import { useMachineName } from "../components/hooks";
import { Loaded } from "../components/Notice";
import { ProcessMap } from "../map";

/** The live process map of a machine. */
export function Machine() {
  const machine = useMachineName();
  const definition = useDefinition(machine);
  const statistics = useStatistics(machine);
  return (
    <Loaded query={definition}>
      {({ definition }) => (
        <Loaded query={statistics}>
          {(statistics) => <ProcessMap {...{ machine, definition, statistics }} />}
        </Loaded>
      )}
    </Loaded>
  );
}
