import type { Client } from "quorate";
import { useEffect, useState } from "react";
import { Link } from "react-router";
import { useClient } from "../../api/session";
import { randomKey } from "../../api/writes";
import { ErrorNotice, Notice } from "../../components/Notice";
import { Card } from "../../components/parts";
import { formatCount, formatDuration } from "../../format";
import { routes } from "../../routes";

const MACHINE = "lifecycle";
const EVENTS = ["start", "stop", "reset"];
const CHECK_EVERY = 10;
/** How long a write waits for the user to bring back a quorum. */
const PATIENCE_MS = 300_000;

interface Check {
  id: string;
  acknowledged: number;
  applied: number;
  slowestMs: number;
}

/** Changes one instance in a loop, and compares its revision with the acknowledged changes. */
async function* writeLoad(client: Client): AsyncGenerator<Check> {
  const id = `console-${randomKey().slice(0, 6)}`;
  const options = { timeoutMs: PATIENCE_MS };
  await client.create(MACHINE, { id, ...options });
  let acknowledged = 0;
  let slowestMs = 0;
  for (;;) {
    const started = performance.now();
    await client.propose(MACHINE, id, EVENTS[acknowledged % EVENTS.length] as string, options);
    slowestMs = Math.max(slowestMs, performance.now() - started);
    if (++acknowledged % CHECK_EVERY !== 0) continue;
    const { revision } = await client.get(MACHINE, id, options);
    yield { id, acknowledged, applied: revision - 1, slowestMs };
  }
}

export function WriteLoad() {
  const client = useClient();
  const [isOn, setOn] = useState(false);
  const [check, setCheck] = useState<Check>();
  const [error, setError] = useState<unknown>();

  useEffect(() => {
    if (!isOn) return;
    let isCurrent = true;
    async function run() {
      setError(undefined);
      setCheck(undefined);
      try {
        for await (const check of writeLoad(client)) {
          if (!isCurrent) return;
          setCheck(check);
          if (check.applied !== check.acknowledged) break;
        }
      } catch (error) {
        if (isCurrent) setError(error);
      }
      if (isCurrent) setOn(false);
    }
    void run();
    return () => {
      isCurrent = false;
    };
  }, [client, isOn]);

  const isRight = check?.applied === check?.acknowledged;
  return (
    <Card
      title="Write load"
      actions={
        <button type="button" onClick={() => setOn(!isOn)}>
          {isOn ? "Stop" : "Start"} write load
        </button>
      }
    >
      <p className="hint">
        Start it, then kill or pause nodes. It checks that each acknowledged change was applied
        once.
      </p>
      <ErrorNotice error={error} />
      {check && (
        <Notice tone={isRight ? "ok" : "danger"}>
          {formatCount(check.acknowledged)} changes acknowledged, {formatCount(check.applied)}{" "}
          applied.{" "}
          <b>{isRight ? "None lost, none applied twice." : "This is a bug: please report it."}</b>{" "}
          Slowest: {formatDuration(check.slowestMs)}.{" "}
          <Link to={routes.instance(MACHINE, check.id)}>{check.id}</Link>
        </Notice>
      )}
    </Card>
  );
}
