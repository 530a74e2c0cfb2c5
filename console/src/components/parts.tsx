// Small elements that most views use.

import { ArrowDown, ArrowUp, ChevronsUpDown } from "lucide-react";
import { type ReactNode, useEffect, useId, useRef } from "react";
import { formatTime } from "../format";
import type { Tone } from "./Notice";

export function Card(props: { title: string; actions?: ReactNode; children: ReactNode }) {
  const id = useId();
  return (
    <section className="card" aria-labelledby={id}>
      <header>
        <h2 id={id}>{props.title}</h2>
        {props.actions && <div className="row">{props.actions}</div>}
      </header>
      {props.children}
    </section>
  );
}

export function Badge({ tone, children }: { tone?: Tone; children: ReactNode }) {
  return <span className={`badge ${tone ?? ""}`}>{children}</span>;
}

/** A region that scrolls, also by keyboard. */
export function Scroll(props: { label: string; className?: string; children: ReactNode }) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: WCAG 2.1.1 asks for it
    <section className={`scroll ${props.className ?? ""}`} aria-label={props.label} tabIndex={0}>
      {props.children}
    </section>
  );
}

/** The header of a column. One whose name starts with `#` holds numbers. */
export interface Column {
  name: string;
  /** The direction, if the rows are sorted by this column. */
  sorted?: "ascending" | "descending";
  /** Absent if the rows cannot be sorted by this column. */
  onSort?: () => void;
}

const SORT_ICONS = { ascending: <ArrowUp />, descending: <ArrowDown />, none: <ChevronsUpDown /> };

function Header({ name, sorted, onSort }: Column) {
  const text = name.replace(/^#/, "");
  return (
    <th scope="col" className={name.startsWith("#") ? "number" : undefined} aria-sort={sorted}>
      {onSort ? (
        <button type="button" onClick={onSort}>
          {text} {SORT_ICONS[sorted ?? "none"]}
        </button>
      ) : (
        text
      )}
    </th>
  );
}

/** A table. A column can be just its name. */
export function Table(props: { label: string; columns: (string | Column)[]; children: ReactNode }) {
  return (
    <Scroll label={props.label}>
      <table>
        <thead>
          <tr>
            {props.columns.map((column, index) => (
              <Header key={index} {...(typeof column === "string" ? { name: column } : column)} />
            ))}
          </tr>
        </thead>
        <tbody>{props.children}</tbody>
      </table>
    </Scroll>
  );
}

export function Stat(props: { label: string; hint?: ReactNode; children: ReactNode }) {
  return (
    <div className="stat">
      <dt>{props.label}</dt>
      <dd>{props.children}</dd>
      {props.hint && <dd className="hint">{props.hint}</dd>}
    </div>
  );
}

export function Time({ ms }: { ms: number }) {
  return <time dateTime={new Date(ms).toISOString()}>{formatTime(ms)}</time>;
}

/** A modal dialog, which is open while it is mounted. */
export function Dialog(props: { title: string; onClose: () => void; children: ReactNode }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    dialog.current?.showModal();
    return () => opener?.focus();
  }, []);
  return (
    <dialog ref={dialog} aria-labelledby={id} onClose={props.onClose}>
      <h2 id={id}>{props.title}</h2>
      {props.children}
    </dialog>
  );
}
