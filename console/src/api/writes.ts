import { useMutation, useQueryClient } from "@tanstack/react-query";
import { QuorateError } from "quorate";
import { useRef, useState } from "react";

/** `crypto.randomUUID` needs a secure context, which a node without TLS is not. */
export const randomKey = () =>
  Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(36)).join("-");

/** Writes whose outcome is unknown, by their description. They outlive the form that sent them. */
const unsettled = new Map<string, { key: string; since: number }>();

/** What identifies a write to the cluster. */
export interface Identity {
  key: string;
  ageMs: number;
}

/**
 * Sends a write. If its outcome is unknown, the next one with the same description has the same
 * idempotency key, so it is applied at most once.
 */
export async function writeOnce<Output>(
  description: string,
  write: (identity: Identity) => Promise<Output>,
) {
  const earlier = unsettled.get(description);
  const { key, since } = earlier ?? { key: randomKey(), since: performance.now() };
  try {
    const output = await write({ key, ageMs: Math.floor(performance.now() - since) });
    unsettled.delete(description);
    return output;
  } catch (error) {
    if (!(error instanceof QuorateError)) throw error;
    const isSettled = error.rejection?.index != null || error.code === "request_id_expired";
    if (isSettled) unsettled.delete(description);
    else if (error.applied === "unknown") unsettled.set(description, { key, since });
    else if (earlier) Object.assign(error, { applied: "unknown" });
    throw error;
  }
}

/**
 * `writeOnce` for a form, after which the views read their data again. `isRetry` tells that the
 * result may be that of an earlier attempt.
 */
export function useWrite<Input, Output>(
  scope: unknown[],
  write: (input: Input, identity: Identity) => Promise<Output>,
) {
  const cache = useQueryClient();
  const isSending = useRef(false);
  const [isRetry, setRetry] = useState(false);
  const mutation = useMutation({
    mutationFn(input: Input) {
      const description = JSON.stringify([scope, input]);
      setRetry(unsettled.has(description));
      return writeOnce(description, (identity) => write(input, identity));
    },
    onSettled() {
      isSending.current = false;
      // A search may have scanned millions of instances, so only bulk actions repeat it.
      void cache.invalidateQueries({ predicate: ({ queryKey }) => queryKey[0] !== "instances" });
    },
  });
  /** Does nothing while a write is in flight: a double click is faster than the next render. */
  const send: typeof mutation.mutate = (...parameters) => {
    if (isSending.current) return;
    isSending.current = true;
    mutation.mutate(...parameters);
  };
  return { ...mutation, mutate: send, isRetry };
}
