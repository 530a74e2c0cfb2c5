// The orders in which the server can list instances.

import { useQueries } from "@tanstack/react-query";
import type { ListOptions } from "quorate";
import { readOptions } from "../../api/health";
import { useClient } from "../../api/session";
import { type Filter, toOptions } from "./filter";

export type Order = ListOptions["order_by"];

/**
 * Returns the keys, such as `ctx.cents`, by which an index can sort the matches of `filter`.
 *
 * A later part of an index needs `where` to test the earlier ones for equality. Only the server can
 * analyze an expression, so this requests one instance in each such order.
 */
export function useSortKeys(machine: string, indexes: string[][], filter: Filter): string[] {
  const client = useClient();
  const parts = indexes.map((index) => index.filter((part) => part !== "state"));
  const certain = ["id", "entered", ...parts.flatMap((index) => index.slice(0, 1))];
  const possible = new Set(parts.flat().filter((key) => filter.where && !certain.includes(key)));
  const probes = useQueries({
    queries: [...possible].map((key) => ({
      queryKey: ["instances", machine, filter, key, "probe"],
      async queryFn(context: Parameters<typeof readOptions>[0]) {
        const options = { ...toOptions(filter), order_by: key as Order, pageSize: 1 };
        await client.listPage(machine, { ...options, ...readOptions(context) });
        return key;
      },
      refetchOnWindowFocus: false,
    })),
  });
  return [...certain, ...probes.flatMap(({ data }) => data ?? [])];
}
