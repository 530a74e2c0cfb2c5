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
 * Sends a write. While its outcome is unknown, another with the same description has the same
 * idempotency key, so it is applied at most once.
 */
export async function writeOnce<Output>(
  description: string,
  write: (identity: Identity) => Promise<Output>,
) {
  const earlier = unsettled.get(description);
  const { key, since } = earlier ?? { key: randomKey(), since: performance.now() };
  // The user can leave the form and send it again before this attempt ends. The newest one decides.
  const attempt = { key, since };
  unsettled.set(description, attempt);
  const settle = () => unsettled.get(description) === attempt && unsettled.delete(description);
  try {
    const output = await write({ key, ageMs: Math.floor(performance.now() - since) });
    settle();
    return output;
  } catch (error) {
    const failure = error instanceof QuorateError ? error : undefined;
    const isDecided = failure?.rejection?.index != null || failure?.code === "request_id_expired";
    if (isDecided || (!earlier && failure?.applied !== "unknown")) settle();
    else if (failure) Object.assign(failure, { applied: "unknown" });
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
      const hasEarlier = unsettled.has(description);
      const sent = writeOnce(description, (identity) => write(input, identity));
      // Not sooner, or it could describe the previous result.
      return sent.finally(() => setRetry(hasEarlier));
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
