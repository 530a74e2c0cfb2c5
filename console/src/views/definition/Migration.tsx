import { useQuery } from "@tanstack/react-query";
import type { BulkJob, Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { useClient, useRole } from "../../api/session";
import { describeRegionChanges, describeState, outerState } from "../../api/states";
import { useWrite } from "../../api/writes";
import { DialogButtons, Form, SubmitButton } from "../../components/forms";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Card, Dialog, Table } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { routes } from "../../routes";

/** Shows how many instances still have an older version, and moves them to the newest. */
export function Migration({ summary }: { summary: Schemas["MachineSummary"] }) {
  const { machine, version, instances, outdated } = summary;
  const client = useClient();
  const mayMigrate = useRole("definer", machine);
  // The version that the user confirms. If a newer one appears, the cluster refuses.
  const [target, setTarget] = useState<number>();
  const migrate = useWrite(["migrate", machine], (version: number, identity) =>
    client.machines.migrate(machine, { version, ...identity }),
  );
  const done = instances - outdated;
  return (
    <Card
      title="Migration"
      actions={
        mayMigrate &&
        outdated > 0 && (
          <button type="button" disabled={migrate.isPending} onClick={() => setTarget(version)}>
            {migrate.isPending ? "Migrating…" : `Migrate to version ${version}…`}
          </button>
        )
      }
    >
      <label>
        {outdated
          ? `${formatCount(done)} of ${plural(instances, "instance")} have version ${version}.`
          : `All instances have version ${version}.`}
        <progress value={outdated ? done : 1} max={outdated ? instances : 1} />
      </label>
      <ErrorNotice error={migrate.error} />
      {migrate.data && (
        <>
          <Notice
            tone={migrate.data.failed > 0 || migrate.data.status !== "completed" ? "warn" : "ok"}
          >
            Migrated {plural(migrate.data.changed, "instance")}.
            {migrate.data.status !== "completed" && ` The job is ${migrate.data.status}.`}
          </Notice>
          <Refusals machine={machine} result={migrate.data} />
        </>
      )}
      {target !== undefined && (
        <MigrationDialog
          machine={machine}
          version={target}
          onConfirm={() => migrate.mutate(target)}
          onClose={() => setTarget(undefined)}
        />
      )}
    </Card>
  );
}

function MigrationDialog(props: {
  machine: string;
  version: number;
  onConfirm: () => void;
  onClose: () => void;
}) {
  const { machine, version, onConfirm, onClose } = props;
  const client = useClient();
  // A dry run costs the cluster as much as the migration, so there is one for each dialog.
  const query = useQuery({
    queryKey: ["migration", machine, version],
    queryFn: ({ signal }) => client.machines.migrate(machine, { version, dry_run: true, signal }),
    staleTime: "static",
    refetchInterval: false,
    gcTime: 0,
  });
  const plan = query.data;
  return (
    <Dialog title={`Migrate to version ${version}?`} onClose={onClose}>
      <Form
        label="Migrate"
        onSubmit={() => {
          onConfirm();
          onClose();
        }}
      >
        <Loaded query={query}>{(plan) => <Plan machine={machine} plan={plan} />}</Loaded>
        <DialogButtons onClose={onClose}>
          {plan && plan.changed > 0 && (
            <SubmitButton isPending={false}>
              {plan.failed > 0 ? "Migrate the others" : "Migrate"}
            </SubmitButton>
          )}
        </DialogButtons>
      </Form>
    </Dialog>
  );
}

/** Adds up the rows that differ only in regions that the migration leaves unchanged. */
function mergeRows(rows: BulkJob["rows"]) {
  const merged = new Map<string, Schemas["MigrationRow"] & { regions: string }>();
  for (const row of rows) {
    const [state, to] = [outerState(row.state), row.to && outerState(row.to)];
    const regions = row.to ? describeRegionChanges(row.state, row.to) : "";
    const key = JSON.stringify([row.version, state, to, regions]);
    const sum = merged.get(key);
    const items = { ...row.items };
    for (const name of Object.keys(items) as (keyof typeof items)[]) {
      items[name] += sum?.items[name] ?? 0;
    }
    const instances = row.instances + (sum?.instances ?? 0);
    merged.set(key, { ...row, state, to, regions, items, instances });
  }
  return [...merged];
}

function Plan({ machine, plan }: { machine: string; plan: BulkJob }) {
  return (
    <>
      <Table label="Instances to migrate" columns={["Version", "State", "#Instances", "Items"]}>
        {mergeRows(plan.rows).map(([key, { version, state, to, regions, instances, items }]) => (
          <tr key={key}>
            <td>{version}</td>
            <td className="wrap">
              {state} → {to ?? <span className="bad">refused</span>}
              {regions && <p className="hint">{regions}</p>}
            </td>
            <td className="number">{formatCount(instances)}</td>
            <td className="wrap">{describeItems(items)}</td>
          </tr>
        ))}
      </Table>
      <Refusals machine={machine} result={plan} />
      {plan.changed > 0 && (
        <p>
          This moves {plural(plan.changed, "instance")} and cannot be undone. It continues if you
          close this tab.
        </p>
      )}
    </>
  );
}

function describeItems(items: Schemas["MigrationCounts"]) {
  return Object.entries(items)
    .filter(([, count]) => count > 0)
    .map(([name, count]) => `${formatCount(count)} ${name}`)
    .join(", ");
}

function Refusals({ machine, result }: { machine: string; result: BulkJob }) {
  return result.rows.map(
    ({ version, state, instances, refusal }) =>
      refusal && (
        <Notice key={`${version} ${state}`} tone="warn">
          {plural(instances, "instance")} in {describeState(state)} cannot leave version {version}.{" "}
          <Link to={routes.instance(machine, refusal.id)}>{refusal.id}</Link>: {refusal.detail}
          {refusal.allowed_by && (
            <>
              {" with "}
              <code>
                quorate migrate {machine} --{refusal.allowed_by.replace("_", "-")}
              </code>
            </>
          )}
          .
        </Notice>
      ),
  );
}
