import { diffLines } from "diff";
import type { Schemas } from "quorate";
import { Link } from "react-router";
import { useDefinition, useSummary } from "../../api/queries";
import { useMachineName, useUrlState } from "../../components/hooks";
import { Loaded, Notice } from "../../components/Notice";
import { Card, Scroll } from "../../components/parts";
import { routes } from "../../routes";
import { Migration } from "./Migration";
import { type Syntax, toSource } from "./source";

/** The unchanged lines that a diff shows around a change. */
const CONTEXT_LINES = 3;

export function Definition() {
  const machine = useMachineName();
  const [url, update] = useUrlState();
  const summary = useSummary(machine);
  const query = useDefinition(machine, Number(url.version) || undefined);
  const syntax: Syntax = url.syntax === "json" ? "json" : "toml";
  const select = (name: string, label: string, value: string, options: string[][]) => (
    <label className="inline">
      {label}
      <select value={value} onChange={(event) => update({ [name]: event.target.value })}>
        {options.map(([value, text]) => (
          <option key={value} value={value}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
  const versions = (summary?.versions ?? []).toReversed().map((one) => [`${one}`, `${one}`]);
  return (
    <div className="page">
      {summary && summary.versions.length > 1 && <Migration summary={summary} />}
      <Card
        title="Source"
        actions={
          <>
            {select("version", "Version", url.version ?? `${query.data?.version}`, versions)}
            {versions.length > 1 &&
              select("against", "Changes since", url.against ?? "", [["", "—"], ...versions])}
            {select("syntax", "Syntax", syntax, [
              ["toml", "TOML"],
              ["json", "JSON"],
            ])}
          </>
        }
      >
        <Loaded query={query}>
          {(shown) => (
            <>
              {shown.building_indexes && <Notice>The indexes are still being built.</Notice>}
              <p className="hint">
                As the cluster stores it, without comments. Hash{" "}
                <code title={shown.hash}>{shown.hash.slice(0, 12)}</code>.{" "}
                <Link to={`${routes.simulator(machine)}?version=${shown.version}`}>
                  Step through this version
                </Link>
              </p>
              {url.against ? (
                <Diff shown={shown} against={Number(url.against)} syntax={syntax} />
              ) : (
                <Scroll label="Text of the definition" className="source">
                  <pre>{highlight(toSource(shown.definition, syntax))}</pre>
                </Scroll>
              )}
            </>
          )}
        </Loaded>
      </Card>
    </div>
  );
}

/** Marks the table headers and the strings. Every second part of the split is a match. */
function highlight(source: string) {
  return source.split(/(^\[.+\]$|"(?:[^"\\\n]|\\.)*")/m).map((part, index) => {
    if (index % 2 === 0) return part;
    return (
      <span key={index} className={part.startsWith("[") ? "table" : "string"}>
        {part}
      </span>
    );
  });
}

function Diff(props: { shown: Schemas["MachineDefinition"]; against: number; syntax: Syntax }) {
  const { shown, syntax } = props;
  return (
    <Loaded query={useDefinition(shown.machine, props.against)}>
      {({ definition }) => {
        const parts = diffLines(toSource(definition, syntax), toSource(shown.definition, syntax));
        return (
          <Scroll label="Changes" className="source">
            <pre>
              {parts.map(({ value, added, removed }, index) => {
                const sign = added ? "+" : removed ? "-" : " ";
                const lines = value.split("\n").slice(0, -1);
                if (sign === " " && lines.length > 2 * CONTEXT_LINES + 1) {
                  lines.splice(CONTEXT_LINES, lines.length - 2 * CONTEXT_LINES, "⋯");
                }
                const Tag = added ? "ins" : removed ? "del" : "span";
                return <Tag key={index}>{lines.map((line) => `${sign} ${line}\n`).join("")}</Tag>;
              })}
            </pre>
          </Scroll>
        );
      }}
    </Loaded>
  );
}
