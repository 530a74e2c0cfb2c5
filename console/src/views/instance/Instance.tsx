import { keepPreviousData, useQuery } from "@tanstack/react-query";
import {
  CompactedError,
  type JsonObject,
  NotFoundError,
  QuorateError,
  type Schemas,
} from "quorate";
import { useState } from "react";
import { useNavigate } from "react-router";
import { useNow } from "../../api/clock";
import { readOptions } from "../../api/health";
import { collect, useDefinition } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { describeMove, describeState } from "../../api/states";
import { useWrite } from "../../api/writes";
import { Age, waitingSince } from "../../components/Age";
import {
  DialogButtons,
  EventForm,
  Form,
  type Proposal,
  SkipUndo,
  SubmitButton,
} from "../../components/forms";
import { useMachineName, useUrlState } from "../../components/hooks";
import { ErrorNotice, Loaded, Notice, ResultNotice } from "../../components/Notice";
import { Card, Dialog, Scroll, Time } from "../../components/parts";
import { useRaftDetails } from "../../components/RaftDetails";
import { StateBadges } from "../../components/StateBadges";
import { Values } from "../../components/Values";
import { Diagram, relevantState, toChart } from "../../map";
import { routes } from "../../routes";
import { Explanation } from "./Explanation";
import { Relations } from "./Relations";
import { Streams } from "./Streams";
import { Timeline } from "./Timeline";
import { Work } from "./Work";

type Current = Schemas["Instance"];

/** The number of revisions that the timeline shows at first. */
const REVISIONS = 100;
const POLL_MS = 1500;

export function Instance() {
  const machine = useMachineName();
  const [{ id = "" }] = useUrlState();
  return <InstanceView key={id} machine={machine} id={id} />;
}

function InstanceView({ machine, id }: { machine: string; id: string }) {
  const client = useClient();
  const [revisions, setRevisions] = useState(REVISIONS);
  const query = useQuery({
    queryKey: ["instance", machine, id, revisions],
    async queryFn(context) {
      const options = readOptions(context);
      const instance = await client.get(machine, id, options);
      const read = (from?: number) => collect(client.history(machine, id, { ...options, from }));
      const from = instance.revision > revisions ? instance.revision - revisions + 1 : undefined;
      let hasEarlier = from !== undefined;
      const records = await read(from).catch((error) => {
        if (!(error instanceof CompactedError)) throw error;
        hasEarlier = false;
        return read();
      });
      // The instance may have moved on between the two reads.
      const shown = records.filter(({ revision }) => revision <= instance.revision);
      return { instance, records: shown, hasEarlier };
    },
    refetchInterval: (POLL_MS * revisions) / REVISIONS,
    placeholderData: keepPreviousData,
  });
  const definition = useDefinition(machine, query.data?.instance.version).data?.definition;
  const mayWrite = useRole("proposer", machine);
  const [toDelete, setToDelete] = useState<Current>();
  const now = useNow();
  // Do not continue showing an instance that has been deleted.
  const data = query.error instanceof NotFoundError ? undefined : query.data;

  return (
    <div className="page">
      <Loaded query={{ ...query, data }}>
        {({ instance, records, hasEarlier }) => (
          <>
            <header className="row spread">
              <div>
                <div className="row">
                  <h2 className="title">{id}</h2>
                  <span data-testid="state">
                    <StateBadges state={instance.state} isActive={!instance.final} />
                  </span>
                </div>
                <p className="hint">
                  <Age since={waitingSince(instance)} /> in this state · created{" "}
                  <Time ms={instance.created_ms} /> · revision {instance.revision} · version{" "}
                  {instance.version}
                </p>
              </div>
              {mayWrite && (
                <button type="button" onClick={() => setToDelete(instance)}>
                  Delete…
                </button>
              )}
            </header>
            <div className="columns">
              <div className="stack">
                {Object.keys(instance.context).length > 0 && (
                  <Card title="Context">
                    <Scroll label="Fields" className="context">
                      <Values values={instance.context} />
                    </Scroll>
                  </Card>
                )}
                <Work instance={instance} now={now} />
                <Relations instance={instance} />
                <Card title="Events">
                  {definition && <Events {...{ instance, definition, mayWrite }} />}
                </Card>
                <Streams instance={instance} />
                <Card title="Timeline">
                  <Timeline {...{ instance, records, now }} />
                  {hasEarlier && (
                    <button type="button" onClick={() => setRevisions(4 * revisions)}>
                      Show earlier changes
                    </button>
                  )}
                  {!hasEarlier && records[0]?.outcome !== "created" && (
                    <p className="hint">Earlier changes are no longer kept.</p>
                  )}
                </Card>
              </div>
              <div className="diagram-frame">
                {definition && (
                  <Diagram
                    definition={definition}
                    active={instance.state}
                    records={records}
                    label="Current state and path taken"
                  />
                )}
              </div>
            </div>
          </>
        )}
      </Loaded>
      {toDelete && <DeleteDialog instance={toDelete} onClose={() => setToDelete(undefined)} />}
    </div>
  );
}

/** The expected state of each proposal, by its idempotency key: a retry must have the same body. */
const expectedStates = new Map<string, string>();

function Events(props: { instance: Current; definition: JsonObject; mayWrite: boolean }) {
  const { machine, id, state, allowed, final } = props.instance;
  const client = useClient();
  const showsRaft = useRaftDetails();
  // The state in which the user opened the form, or that a rejection has reported since.
  const [seen, setSeen] = useState(state);
  // A proposal that leaves the state closes its form.
  const [moves, setMoves] = useState(0);
  const propose = useWrite(["propose", machine, id], ({ event, data }: Proposal, identity) => {
    // A move in an unrelated region must not make the proposal conflict.
    const relevant = relevantState(toChart(props.definition), seen, event);
    const expect = { state: expectedStates.get(identity.key) ?? relevant };
    expectedStates.set(identity.key, expect.state);
    return client.propose(machine, id, event, { data, expect, explain: true, ...identity });
  });
  const send = (proposal: Proposal) =>
    propose.mutate(proposal, {
      onSuccess: (it) => it.outcome === "committed" && it.from !== it.to && setMoves(moves + 1),
      onError: (error) => error instanceof QuorateError && setSeen(error.rejection?.state ?? seen),
    });
  const result = propose.data;
  return (
    <>
      {allowed.length === 0 ? (
        <p className="hint">{final ? "This state is final." : "This state allows no event."}</p>
      ) : props.mayWrite ? (
        <EventForm
          key={moves}
          definition={props.definition}
          allowed={allowed}
          verb="Propose"
          isPending={propose.isPending}
          onChoose={() => setSeen(state)}
          onSubmit={send}
        />
      ) : (
        <p className="hint">Allowed: {allowed.join(", ")}. Proposing needs the role proposer.</p>
      )}
      <ErrorNotice error={propose.error} />
      {propose.error && propose.isRetry && (
        <p className="hint">This was a retry of the request whose response was lost.</p>
      )}
      {result && (
        <ResultNotice isRetry={propose.isRetry}>
          {result.outcome === "committed"
            ? `Committed ${result.event}: ${describeMove(result.from, result.to)}.`
            : `${result.event} is ${result.outcome} in ${describeState(result.state)}.`}
        </ResultNotice>
      )}
      {showsRaft && result?.explain && <Explanation steps={result.explain} />}
    </>
  );
}

interface Overrides {
  force?: string;
  skip_undo?: boolean;
}

/** `instance` is as the user saw it. If it has changed since, the deletion is rejected. */
function DeleteDialog({ instance, onClose }: { instance: Current; onClose: () => void }) {
  const { machine, id, etag, state, final, undo_log, invocations } = instance;
  const hasUndoWork = undo_log || invocations?.some(({ status }) => status === "undoing");
  const client = useClient();
  const navigate = useNavigate();
  const isOperator = useRole("operator", machine);
  const remove = useWrite(["delete", machine, id, etag], (overrides: Overrides, identity) =>
    client.delete(machine, id, { ...overrides, etag, ...identity }),
  );
  const onSuccess = () => navigate(routes.instances(machine));
  const submit = ({ reason, skipUndo }: Record<string, string>) =>
    remove.mutate({ force: reason, skip_undo: skipUndo ? true : undefined }, { onSuccess });
  return (
    <Dialog title={`Delete ${id}?`} onClose={onClose}>
      <Form label="Delete" onSubmit={submit}>
        <p>
          The instance and its history{instance.streams && " and streams"} are deleted. This cannot
          be undone.
        </p>
        {!final && (
          <Notice tone="warn">
            {describeState(state)} is not a final state, so only an operator can delete it, with a
            reason.
          </Notice>
        )}
        {!final && isOperator && (
          <label>
            Reason
            <input name="reason" required autoComplete="off" />
          </label>
        )}
        {isOperator && hasUndoWork && <SkipUndo />}
        <ErrorNotice error={remove.error} />
        <DialogButtons onClose={onClose}>
          {(final || isOperator) && (
            <SubmitButton isPending={remove.isPending} className="destructive">
              Delete
            </SubmitButton>
          )}
        </DialogButtons>
      </Form>
    </Dialog>
  );
}
