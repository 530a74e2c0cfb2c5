import type { UseQueryResult } from "@tanstack/react-query";
import { UnavailableError } from "quorate";
import type { ReactNode } from "react";
import { useOutage } from "../api/health";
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

/** The result of a write. The user may have meant a retry as a new request, so it says so. */
export function ResultNotice({ isRetry, children }: { isRetry: boolean; children: ReactNode }) {
  return (
    <Notice tone={isRetry ? "warn" : "ok"}>
      {isRetry && <b>This was a retry of the request whose response was lost. </b>}
      {children}
      {isRetry && " Both count as one. If you meant a new request, send it again."}
    </Notice>
  );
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
  // The banner already says why, and that the data may be old.
  const isExplained = useOutage() !== undefined && error instanceof UnavailableError;
  if (data === undefined) {
    if (isExplained) return <Empty>This cannot be shown until the cluster is back.</Empty>;
    return error ? <ErrorNotice error={error} /> : <p className="empty loading">Loading…</p>;
  }
  return (
    <>
      {error && !isExplained && (
        <Notice tone="warn">
          Not updated since {new Date(dataUpdatedAt).toLocaleTimeString()}: {describeError(error)}
        </Notice>
      )}
      {props.children(data)}
    </>
  );
}
