import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { CompactedError, type JsonObject, type Schemas } from "quorate";
import { useState } from "react";
import { readOptions } from "../../api/health";
import { collect, REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { useUrlState } from "../../components/hooks";
import { Loaded, Notice } from "../../components/Notice";
import { Badge, Card, Scroll, Time } from "../../components/parts";
import { Values } from "../../components/Values";
import { formatCount, formatValue, plural } from "../../format";

/** The number of records that are shown at a time. */
const WINDOW = 50;

/** The streams of an instance, one at a time. */
export function Streams({ instance }: { instance: Schemas["Instance"] }) {
  const [{ stream }, update] = useUrlState();
  const streams = Object.entries(instance.streams ?? {});
  const chosen = streams.find(([name]) => name === stream) ?? streams[0];
  if (!chosen) return null;
  const [name, extent] = chosen;
  const buttons = streams.map(([it]) => (
    <button
      key={it}
      type="button"
      aria-pressed={it === name}
      onClick={() => update({ stream: it }, { replace: true })}
    >
      {it}
    </button>
  ));
  return (
    <Card title="Streams" actions={buttons}>
      <Stream key={`${name} ${instance.created_ms}`} {...{ instance, name, extent }} />
    </Card>
  );
}

/**
 * A window of a stream. It follows the extent that the page polls with the instance, so an idle
 * stream costs nothing, and a fast one no more than a slow one.
 */
function Stream(props: {
  instance: Schemas["Instance"];
  name: string;
  extent: Schemas["StreamExtent"];
}) {
  const { instance, name } = props;
  const { machine, id } = instance;
  const { first_offset: first, next_offset: next, length } = props.extent;
  const client = useClient();
  // Where the window ends, unless it follows the stream.
  const [pausedAt, pauseAt] = useState<number>();
  const isFollowing = pausedAt === undefined;
  const to = Math.min(next, Math.max(first + 1, pausedAt ?? next));
  const from = Math.max(first, to - WINDOW);
  const query = useQuery({
    queryKey: ["stream", machine, id, name, from, to, instance.final, instance.version],
    async queryFn(context) {
      async function read(start: number | "oldest") {
        const options = { ...readOptions(context), from: start, pageSize: WINDOW };
        const reader = client.readStream(machine, id, name, options);
        const records = await collect(reader, to - from);
        return { records, end: reader.end };
      }
      return read(from).catch((error) => {
        if (!(error instanceof CompactedError)) throw error;
        return read("oldest");
      });
    },
    refetchInterval: ({ state }) => state.error !== null && REFRESH_MS,
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  return (
    <>
      <div className="row spread">
        <p className="hint">
          {plural(length, "item")}
          {first > 0 && ` · expired before offset ${formatCount(first)}`}
        </p>
        <div className="row">
          <button type="button" disabled={from === first} onClick={() => pauseAt(first + WINDOW)}>
            Oldest
          </button>
          <button type="button" disabled={from === first} onClick={() => pauseAt(from)}>
            Earlier
          </button>
          <button
            type="button"
            disabled={to === next}
            onClick={() => pauseAt(Math.min(next, to + WINDOW))}
          >
            Later
          </button>
          <button
            type="button"
            aria-pressed={isFollowing}
            onClick={() => pauseAt(isFollowing ? to : undefined)}
          >
            Follow
          </button>
        </div>
      </div>
      <Loaded query={query}>
        {({ records, end }) => (
          <>
            <Records key={pausedAt} name={name} records={records} />
            {end && <End {...end} />}
          </>
        )}
      </Loaded>
    </>
  );
}

function End({ state, error }: Schemas["StreamEnd"]) {
  return (
    <Notice tone={error ? "warn" : undefined}>
      The stream has ended in {state}
      {error && ` with the error ${error}`}.
    </Notice>
  );
}

const SUCCESSES = ["completed", "incomplete"];

/** Records, oldest first. The items of an attempt that ends without success are struck out. */
export function Records({ name, records }: { name: string; records: Schemas["StreamRecord"][] }) {
  if (records.length === 0) return <p className="hint">There are no records.</p>;
  const failures = records.filter(({ ended }) => ended && !SUCCESSES.includes(ended));
  const brokenOff = new Set(failures.map(({ attempt }) => attempt?.first_offset));
  return (
    <Scroll label={`Records of ${name}`} className="records">
      <ol>
        {records.map(({ offset, time_ms, item, attempt, ended }) => (
          <li key={offset}>
            <div className="row spread hint">
              <span>
                {formatCount(offset)}
                {attempt && ` · ${attempt.task}, attempt ${attempt.number} `}
                {ended && (
                  <Badge tone={ended === "completed" ? "ok" : "warn"}>
                    {ended.replace("_", " ")}
                  </Badge>
                )}
              </span>
              <Time ms={time_ms} />
            </div>
            {!ended && <Item item={item} isVoid={brokenOff.has(attempt?.first_offset)} />}
          </li>
        ))}
      </ol>
    </Scroll>
  );
}

function Item({ item, isVoid }: { item: unknown; isVoid: boolean }) {
  const text = formatValue(item);
  // The type does not tell, because a large integer is an object too.
  const hasFields = typeof item !== "string" && text.startsWith('{"');
  const content = hasFields ? <Values values={item as JsonObject} /> : <p>{text}</p>;
  return isVoid ? <del>{content}</del> : content;
}
