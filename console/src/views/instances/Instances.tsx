import { useInfiniteQuery } from "@tanstack/react-query";
import { Plus, RefreshCw, Search } from "lucide-react";
import type { Client, JsonObject, ListOptions, Schemas } from "quorate";
import { type RefObject, useLayoutEffect, useRef, useState } from "react";
import { Link } from "react-router";
import { byImportance, contextFields, indexesOf } from "../../api/fields";
import { readOptions } from "../../api/health";
import { useDefinition, useStatistics } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { Age, waitingSince } from "../../components/Age";
import { Form } from "../../components/forms";
import { useMachineName, useUrlState } from "../../components/hooks";
import { Empty, ErrorNotice, Loaded } from "../../components/Notice";
import { Card, type Column, Table, Time } from "../../components/parts";
import { StateBadges } from "../../components/StateBadges";
import { formatCount, formatValue, plural } from "../../format";
import { toChart } from "../../map";
import { routes } from "../../routes";
import { BulkDialog } from "./BulkDialog";
import { BulkJobs } from "./BulkJobs";
import { CreateDialog } from "./CreateDialog";
import { FILTERS, type Filter, readFilter, toOptions } from "./filter";
import { type Order, useSortKeys } from "./orders";

const PAGE_SIZE = 50;
/** The default columns are the indexed fields, and then others up to this number. */
const MIN_COLUMNS = 3;
/** How long one search follows empty pages before it asks the user whether to continue. */
const SCAN_MS = 2000;

export function Instances() {
  const machine = useMachineName();
  // The search does not wait for the definition.
  const [url] = useUrlState();
  const query = useSearch(machine, readFilter(url), url.order_by as Order);
  return (
    <div className="page">
      <Loaded query={useDefinition(machine)}>
        {({ definition }) => <InstanceSearch {...{ machine, definition, query }} />}
      </Loaded>
    </div>
  );
}

/** Reads pages until one has instances. The server ends a page after a bounded scan. */
async function nextMatches(
  client: Client,
  machine: string,
  options: ListOptions & { cursor?: string },
) {
  const deadline = performance.now() + SCAN_MS;
  let scanned = 0;
  for (let { cursor } = options; ; ) {
    const request = { ...options, cursor, context: true, pageSize: PAGE_SIZE };
    const page = await client.listPage(machine, request);
    scanned += page.scanned;
    if (page.instances.length || !page.cursor || performance.now() > deadline)
      return { ...page, scanned };
    cursor = page.cursor;
  }
}

function useSearch(machine: string, filter: Filter, order_by: Order) {
  const client = useClient();
  return useInfiniteQuery({
    queryKey: ["instances", machine, filter, order_by],
    queryFn: (context) =>
      nextMatches(client, machine, {
        ...toOptions(filter),
        order_by,
        cursor: context.pageParam,
        ...readOptions(context),
      }),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: (page) => page.cursor ?? undefined,
    refetchOnWindowFocus: false,
    gcTime: 0,
  });
}

function InstanceSearch(props: {
  machine: string;
  definition: JsonObject;
  query: ReturnType<typeof useSearch>;
}) {
  const { machine, definition, query } = props;
  const [url, update] = useUrlState();
  const filter = readFilter(url);
  const mayWrite = useRole("proposer", machine);
  const [dialog, setDialog] = useState<"bulk" | "create">();
  const focusedIdRef = useRef("");
  const pages = query.data?.pages ?? [];
  const instances = pages.flatMap((page) => page.instances);
  const scanned = pages.reduce((sum, page) => sum + page.scanned, 0);
  const indexes = indexesOf(definition);
  const sortKeys = useSortKeys(machine, indexes, filter);
  const fields = byImportance(contextFields(definition)).map(([name]) => name);
  const indexed = fields.filter((field) => indexes.flat().includes(`ctx.${field}`));
  // A lone comma stands for no columns, because an empty parameter means the default.
  const chosen =
    url.columns?.split(",") ??
    [...new Set([...indexed, ...fields])].slice(0, Math.max(MIN_COLUMNS, indexed.length));
  const columns = fields.filter((field) => chosen.includes(field));
  const toggle = (field: string) => {
    const next = fields.filter((one) => columns.includes(one) !== (one === field));
    update({ columns: next.join(",") || "," }, { replace: true });
  };
  const found = query.hasNextPage
    ? `First ${formatCount(instances.length)} matches`
    : plural(instances.length, "instance");

  return (
    <>
      <FilterForm
        key={JSON.stringify(filter)}
        {...{ machine, definition, filter, focusedIdRef }}
        onSubmit={(values) => {
          if (FILTERS.every((name) => (values[name] || undefined) === filter[name])) {
            void query.refetch();
          } else {
            focusedIdRef.current = document.activeElement?.id ?? "";
            update(values);
          }
        }}
      />
      <Card
        title={query.data ? found : "Instances"}
        actions={
          <>
            {url.order_by && (
              <button type="button" onClick={() => update({ order_by: "" })}>
                Default order
              </button>
            )}
            <button type="button" onClick={() => query.refetch()}>
              <RefreshCw /> Refresh
            </button>
            {mayWrite && (
              <>
                <button type="button" disabled={!query.data} onClick={() => setDialog("bulk")}>
                  Bulk action…
                </button>
                <button type="button" onClick={() => setDialog("create")}>
                  <Plus /> Create…
                </button>
              </>
            )}
          </>
        }
      >
        <div className="row spread">
          {fields.length > 0 && (
            <details>
              <summary>Columns</summary>
              <div className="row">
                {fields.map((field) => (
                  <label key={field} className="inline">
                    <input
                      type="checkbox"
                      checked={columns.includes(field)}
                      onChange={() => toggle(field)}
                    />
                    {field}
                  </label>
                ))}
              </div>
            </details>
          )}
          {pages[0] && (
            <p className="hint">
              Read {plural(scanned, "instance")} by the index{" "}
              <code>{pages[0].index.join(", ")}</code>
            </p>
          )}
        </div>
        <ErrorNotice error={query.error} />
        {/* The headers stay while another order loads, so that they keep the focus. */}
        <Results {...{ machine, definition, instances, columns, sortKeys }} />
        {query.isPending && <p className="empty loading">Searching…</p>}
        {query.data && instances.length === 0 && (
          <Empty>{query.hasNextPage ? "No match so far." : "No instance matches."}</Empty>
        )}
        {query.hasNextPage && (
          <button type="button" onClick={() => query.isFetching || query.fetchNextPage()}>
            {query.isFetching ? "Searching…" : instances.length ? "Show more" : "Search further"}
          </button>
        )}
      </Card>
      <BulkJobs machine={machine} />
      {dialog === "bulk" && (
        <BulkDialog
          key={`bulk ${JSON.stringify(filter)}`}
          {...{ machine, definition, filter }}
          onClose={() => {
            setDialog(undefined);
            void query.refetch();
          }}
        />
      )}
      {dialog === "create" && (
        <CreateDialog {...{ machine, definition }} onClose={() => setDialog(undefined)} />
      )}
    </>
  );
}

function FilterForm(props: {
  machine: string;
  definition: JsonObject;
  filter: Filter;
  /** The control that submitted the form. It gets the focus again in the form of the new filter. */
  focusedIdRef: RefObject<string>;
  onSubmit: (values: Record<string, string>) => void;
}) {
  const { filter, focusedIdRef } = props;
  // This must run only on mounting, because the old form may render again before it is replaced.
  useLayoutEffect(() => {
    if (focusedIdRef.current) document.getElementById(focusedIdRef.current)?.focus();
    focusedIdRef.current = "";
  }, [focusedIdRef]);
  const statistics = useStatistics(props.machine);
  const states = new Set(toChart(props.definition).states.map(({ path }) => path));
  // Instances may be in states of older versions.
  for (const { state } of statistics.data?.states ?? []) states.add(state);
  if (filter.state) states.add(filter.state);
  const named = (name: (typeof FILTERS)[number] | "search") => ({
    name: name === "search" ? undefined : name,
    id: `filter-${name}`,
  });
  return (
    <Form label="Search" className="row fields" onSubmit={props.onSubmit}>
      <label>
        Id starts with
        <input {...named("prefix")} defaultValue={filter.prefix} autoComplete="off" />
      </label>
      <label>
        State
        <select
          {...named("state")}
          defaultValue={filter.state}
          onChange={(event) => event.target.form?.requestSubmit()}
        >
          <option value="">Any</option>
          {[...states].map((state) => (
            <option key={state}>{state}</option>
          ))}
        </select>
      </label>
      <label>
        In that state for at least
        <input
          {...named("older_than")}
          defaultValue={filter.older_than}
          placeholder="15m, 2h, 3d"
        />
      </label>
      <label className="wide">
        Where
        <input
          {...named("where")}
          className="mono"
          defaultValue={filter.where}
          placeholder="ctx.field == $name"
          spellCheck={false}
        />
      </label>
      <label>
        Parameters
        <input
          {...named("params")}
          className="mono"
          defaultValue={filter.params}
          placeholder='{"name": "value"}'
          spellCheck={false}
        />
      </label>
      <button {...named("search")} type="submit" className="primary">
        <Search /> Search
      </button>
    </Form>
  );
}

function Results(props: {
  machine: string;
  definition: JsonObject;
  instances: Schemas["InstanceSummary"][];
  columns: string[];
  sortKeys: string[];
}) {
  const [{ order_by }, update] = useUrlState();
  const finals = new Set(toChart(props.definition).states.flatMap((s) => (s.final ? s.path : [])));
  function sortable(name: string, key: string): Column {
    // The time in a state grows as the time of entering it falls.
    const [up, down] = key === "entered" ? [`${key} desc`, key] : [key, `${key} desc`];
    const sorted = order_by === up ? "ascending" : order_by === down ? "descending" : undefined;
    const onSort = () => update({ order_by: order_by === up ? down : up });
    return { name, sorted, onSort: props.sortKeys.includes(key) ? onSort : undefined };
  }
  const columns = [
    sortable("Id", "id"),
    "State",
    sortable("#Time in state", "entered"),
    ...props.columns.map((field) => sortable(field, `ctx.${field}`)),
    sortable("Created", "created"),
    "Last change",
  ];
  return (
    <Table label="Instances" columns={columns}>
      {props.instances.map(({ id, etag, state, created_ms, since_ms, changed_ms, context }) => (
        <tr key={id + etag}>
          <td className="clip" title={id}>
            <Link to={routes.instance(props.machine, id)}>{id}</Link>
          </td>
          <td>
            <StateBadges state={state} isActive={!finals.has(state)} />
          </td>
          <td className="number">
            <Age since={waitingSince({ since_ms, changed_ms })} />
          </td>
          {props.columns.map((field) => (
            <td key={field} className="clip">
              {context && Object.hasOwn(context, field) && formatValue(context[field])}
            </td>
          ))}
          <td className="hint">
            <Time ms={created_ms} />
          </td>
          <td className="hint">
            <Time ms={changed_ms} />
          </td>
        </tr>
      ))}
    </Table>
  );
}
