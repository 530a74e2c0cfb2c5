import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { collect } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { useWrite } from "../../api/writes";
import { DialogButtons, Form, SubmitButton } from "../../components/forms";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Card, Dialog, Table } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { routes } from "../../routes";

/** Shows how many instances still have an older version, and moves them to the newest. */
export function Migration({ summary }: { summary: Schemas["MachineSummary"] }) {
  const { machine, version, instances } = summary;
  const client = useClient();
  const mayMigrate = useRole("definer", machine);
  // The version that the user confirms. If a newer one appears, the cluster refuses.
  const [target, setTarget] = useState<number>();
  const migrate = useWrite(["migrate", machine], (version: number) =>
    client.machines.migrate(machine, { version }),
  );
  const plan = useQuery({
    queryKey: ["migration", machine, version],
    queryFn: ({ signal }) => collect(client.machines.planMigration(machine, { signal })),
    // A plan reads the old instances, so it is repeated only while they move.
    refetchInterval: migrate.isPending && 1000,
  });
  const left = plan.data?.reduce((sum, row) => sum + row.instances, 0) ?? 0;
  const started = plan.data?.reduce((sum, row) => sum + (row.tasks_started ?? 0), 0) ?? 0;
  const cancelled = plan.data?.reduce((sum, row) => sum + (row.tasks_cancelled ?? 0), 0) ?? 0;
  const done = Math.max(0, instances - left);
  const failure = migrate.data?.failure;
  const close = () => setTarget(undefined);
  return (
    <Card
      title="Migration"
      actions={
        mayMigrate &&
        left > 0 && (
          <button type="button" disabled={migrate.isPending} onClick={() => setTarget(version)}>
            {migrate.isPending ? "Migrating…" : `Migrate to version ${version}…`}
          </button>
        )
      }
    >
      <Loaded query={plan}>
        {(rows) => (
          <>
            <label>
              {left
                ? `${formatCount(done)} of ${plural(done + left, "instance")} have version ${version}.`
                : `All instances have version ${version}.`}
              <progress value={left ? done : 1} max={left ? done + left : 1} />
            </label>
            {left > 0 && (
              <Table
                label="Instances to migrate"
                columns={["Version", "State", "#Instances", "After the migration"]}
              >
                {rows.map((row) => (
                  <tr key={JSON.stringify(row)}>
                    <td>{row.version}</td>
                    <td>{row.state}</td>
                    <td className="number">{formatCount(row.instances)}</td>
                    <td className="wrap">
                      {row.to} {row.error && <span className="bad">{row.error}</span>}
                    </td>
                  </tr>
                ))}
              </Table>
            )}
          </>
        )}
      </Loaded>
      <ErrorNotice error={migrate.error} />
      {migrate.data && (
        <Notice tone={failure ? "warn" : "ok"}>
          Migrated {plural(migrate.data.moved, "instance")}.{" "}
          {failure && (
            <>
              {formatCount(migrate.data.failed)} failed, first{" "}
              <Link to={routes.instance(machine, failure.id)}>{failure.id}</Link>: {failure.detail}
            </>
          )}
        </Notice>
      )}
      {target !== undefined && (
        <Dialog title={`Migrate to version ${target}?`} onClose={close}>
          <Form
            label="Migrate"
            onSubmit={() => {
              migrate.mutate(target);
              close();
            }}
          >
            <p>
              This moves {plural(left, "instance")} and cannot be undone. It stops if you close this
              tab, and can be started again.
            </p>
            {started + cancelled > 0 && (
              <Notice tone="warn">
                It starts {plural(started, "task")} and cancels {formatCount(cancelled)}.
              </Notice>
            )}
            <DialogButtons onClose={close}>
              <SubmitButton isPending={false}>Migrate</SubmitButton>
            </DialogButtons>
          </Form>
        </Dialog>
      )}
    </Card>
  );
}
