import { useMutation, useQueryClient } from "@tanstack/react-query";
import { QuorateError } from "quorate";
import { useRef } from "react";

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
 * A write, after which the views read their data again. If its outcome is unknown and the user
 * sends the same input again, it has the same idempotency key, so it is applied at most once.
 */
export function useWrite<Input, Output>(
  scope: unknown[],
  write: (input: Input, identity: Identity) => Promise<Output>,
) {
  const cache = useQueryClient();
  const isSending = useRef(false);
  const mutation = useMutation({
    async mutationFn(input: Input) {
      const description = JSON.stringify([scope, input]);
      const earlier = unsettled.get(description);
      const { key, since } = earlier ?? { key: randomKey(), since: performance.now() };
      try {
        const output = await write(input, { key, ageMs: Math.floor(performance.now() - since) });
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
  return { ...mutation, mutate: send };
}
