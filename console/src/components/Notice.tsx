import type { UseQueryResult } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { describeError } from "../format";

export type Tone = "ok" | "warn" | "danger" | "accent";

export function Notice({ tone, children }: { tone?: Tone; children: ReactNode }) {
  return (
    <div className={`notice ${tone ?? ""}`} role={tone === "danger" ? "alert" : "status"}>
      {children}
    </div>
  );
}

export function ErrorNotice({ error }: { error: unknown }) {
  return error ? <Notice tone="danger">{describeError(error)}</Notice> : null;
}

export function Empty({ children }: { children: ReactNode }) {
  return <p className="empty">{children}</p>;
}

/** Shows the data of a query. If a refresh fails, it keeps the data and says that they are old. */
export function Loaded<T>(props: {
  query: Pick<UseQueryResult<T>, "data" | "error" | "dataUpdatedAt">;
  children: (data: T) => ReactNode;
}) {
  const { data, error, dataUpdatedAt } = props.query;
  if (data === undefined) {
    return error ? <ErrorNotice error={error} /> : <p className="empty loading">Loading…</p>;
  }
  return (
    <>
      {error && (
        <Notice tone="warn">
          Not updated since {new Date(dataUpdatedAt).toLocaleTimeString()}: {describeError(error)}
        </Notice>
      )}
      {props.children(data)}
    </>
  );
}
