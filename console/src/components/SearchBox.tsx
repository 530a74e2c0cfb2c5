// The search in the header: a combobox as the ARIA Authoring Practices describe it.

import { Search } from "lucide-react";
import { type KeyboardEvent, useEffect, useId, useRef, useState } from "react";
import { useNavigate } from "react-router";
import { useMachines } from "../api/queries";
import { MATCHES_PER_MACHINE, type Match, useInstanceSearch } from "../api/search";
import { describeError, plural } from "../format";
import { routes } from "../routes";
import { Age, waitingSince } from "./Age";
import { StateBadges } from "./StateBadges";

const MAX_INSTANCES = 20;
const MAX_MACHINES = 3;

/** An instance, or a machine. */
type Option = { to: string; machine: string } & Partial<Match>;

function toOptions(text: string, matches: Match[], machines: string[]): Option[] {
  const byRoute = new Map(matches.map((it) => [routes.instance(it.machine, it.instance.id), it]));
  const instances = [...byRoute]
    .map(([to, match]) => ({ to, ...match }))
    .sort((a, b) => Number(b.isExact) - Number(a.isExact) || a.machine.localeCompare(b.machine))
    .slice(0, MAX_INSTANCES);
  const named = machines
    .filter((machine) => machine.toLowerCase().startsWith(text.toLowerCase()))
    .slice(0, MAX_MACHINES)
    .map((machine) => ({ to: routes.machine(machine), machine, isExact: machine === text }));
  return [...instances, ...named].sort((a, b) => Number(b.isExact) - Number(a.isExact));
}

/** Focuses the returned input on `/`, unless the user is typing, and on Ctrl+K or Cmd+K. */
function useShortcut() {
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => {
    function onKeyDown(event: globalThis.KeyboardEvent) {
      const hasModifier = event.ctrlKey || event.metaKey;
      const isTyping = (event.target as Element).matches("input:not([type=checkbox]), textarea");
      if (hasModifier ? event.key !== "k" : event.key !== "/" || isTyping) return;
      event.preventDefault();
      input.current?.focus();
      input.current?.select();
    }
    document.addEventListener("keydown", onKeyDown);
    return () => document.removeEventListener("keydown", onKeyDown);
  }, []);
  return input;
}

export function SearchBox() {
  const input = useShortcut();
  const listId = useId();
  const navigate = useNavigate();
  const [value, setValue] = useState("");
  const [hasFocus, setFocus] = useState(false);
  // The route of the option that the user has moved to, which stays put as more matches arrive.
  const [chosen, choose] = useState<string>();
  // Whether Enter was pressed before the search had ended, as after pasting an id.
  const [isAwaited, setAwaited] = useState(false);
  const text = hasFocus ? value.trim() : "";
  const search = useInstanceSearch(text);
  const machines = useMachines().data?.map(({ machine }) => machine) ?? [];
  const options = text ? toOptions(text, search.matches, machines) : [];
  const active = Math.max(
    0,
    options.findIndex(({ to }) => to === chosen),
  );

  function change(next: string) {
    setValue(next);
    choose(undefined);
    setAwaited(false);
  }

  function open({ to }: Option) {
    change("");
    navigate(to);
    document.querySelector("main")?.focus();
  }

  useEffect(() => {
    if (!isAwaited || !search.isDone) return;
    setAwaited(false);
    // If several machines have the id, the user has to choose.
    const exact = options.filter(({ isExact }) => isExact);
    const [only, ...others] = exact.length > 0 ? exact : options;
    if (only && others.length === 0) open(only);
  });

  function onKeyDown(event: KeyboardEvent) {
    if (event.nativeEvent.isComposing) return;
    if (event.key === "ArrowDown" || event.key === "ArrowUp") {
      const next = (active + (event.key === "ArrowDown" ? 1 : options.length - 1)) % options.length;
      choose(options[next]?.to);
      document.getElementById(`${listId}-${next}`)?.scrollIntoView({ block: "nearest" });
    } else if (event.key === "Enter") {
      const option = options[active];
      if (option && (chosen || search.isDone)) open(option);
      else setAwaited(true);
    } else if (event.key === "Escape") {
      if (value) change("");
      else document.querySelector("main")?.focus();
    } else {
      return;
    }
    event.preventDefault();
  }

  return (
    <search className="finder">
      <Search />
      <input
        ref={input}
        role="combobox"
        aria-label="Find by id"
        aria-keyshortcuts="/ Control+K Meta+K"
        aria-autocomplete="list"
        aria-expanded={options.length > 0}
        aria-controls={listId}
        aria-activedescendant={options.length > 0 ? `${listId}-${active}` : undefined}
        placeholder="Find by id or machine/id"
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        value={value}
        onChange={({ target }) => change(target.value)}
        onKeyDown={onKeyDown}
        onFocus={() => setFocus(true)}
        onBlur={() => setFocus(false)}
      />
      {!hasFocus && !value && <kbd>/</kbd>}
      {text && (
        // biome-ignore lint/a11y/noStaticElementInteractions: a click must not take the focus from the input.
        <div className="finder-results" onMouseDown={(event) => event.preventDefault()}>
          <div id={listId} role="listbox" aria-label="Matches" hidden={options.length === 0}>
            {options.map((option, index) => (
              // biome-ignore lint/a11y/useKeyWithClickEvents: the input handles the keys.
              <div
                key={option.to}
                id={`${listId}-${index}`}
                role="option"
                tabIndex={-1}
                aria-selected={index === active}
                onClick={() => open(option)}
              >
                <OptionText {...option} />
              </div>
            ))}
          </div>
          <p className="hint" role="status">
            {summarize(search, options.length, machines.length)}
          </p>
        </div>
      )}
    </search>
  );
}

function OptionText({ machine, instance }: Option) {
  if (!instance) {
    return (
      <>
        <b>{machine}</b> <span className="hint">machine</span>
      </>
    );
  }
  return (
    <>
      <span className="break">
        {machine}/<b>{instance.id}</b>
      </span>{" "}
      <span className="hint">
        <StateBadges state={instance.state} /> for&nbsp;
        <Age since={waitingSince(instance)} />
      </span>
    </>
  );
}

function summarize(search: ReturnType<typeof useInstanceSearch>, shown: number, machines: number) {
  const { matches, failures, isDone, error } = search;
  const [failure] = failures;
  if (error) return describeError(error);
  if (failure) {
    const others = failures.length > 1 ? ` and ${failures.length - 1} more` : "";
    return `Could not search ${failure.machine}${others}: ${describeError(failure.error)}`;
  }
  if (!isDone) return `Searching ${plural(machines, "machine")}…`;
  if (shown === 0) return "No id starts with this, in any machine that you may read.";
  const groups = [...Map.groupBy(matches, (it) => it.machine).values()];
  const isCut =
    matches.length > MAX_INSTANCES || groups.some((it) => it.length >= MATCHES_PER_MACHINE);
  return isCut ? "These are the first matches. Type more of the id." : "Press Enter to open.";
}
