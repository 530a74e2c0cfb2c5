import { useParams, useSearchParams } from "react-router";

/** The machine that the URL names. */
export const useMachineName = () => useParams().machine ?? "";

/** The query of the URL, and a function that changes some parameters. Empty ones are removed. */
export function useUrlState() {
  const [search, setSearch] = useSearchParams();
  const values: Record<string, string | undefined> = Object.fromEntries(search);
  function update(changes: Record<string, string | undefined>, { replace = false } = {}) {
    const next = new URLSearchParams(search);
    for (const [name, value] of Object.entries(changes)) {
      if (value) next.set(name, value);
      else next.delete(name);
    }
    setSearch(next, { replace });
  }
  return [values, update] as const;
}

/** The text fields of a form, by name. */
export const formValues = (form: HTMLFormElement) =>
  Object.fromEntries(new FormData(form)) as Record<string, string>;
