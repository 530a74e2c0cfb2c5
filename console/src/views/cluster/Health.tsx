// Answers the first two questions about a cluster: is it healthy, and what should I do?

import { useQuery } from "@tanstack/react-query";
import { CircleCheck, CircleX, TriangleAlert } from "lucide-react";
import type { Schemas } from "quorate";
import { countVoters, useOutage } from "../../api/health";
import { REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { Loaded, Notice } from "../../components/Notice";
import { plural } from "../../format";

type Status = Schemas["ClusterStatus"];

const VERDICTS = {
  ok: { Icon: CircleCheck, title: "The cluster is healthy" },
  warn: { Icon: TriangleAlert, title: "The cluster is working, but something needs attention" },
  danger: { Icon: CircleX, title: "The cluster cannot accept changes" },
};

/** Shows the commands in a finding, which are in backticks, as code. */
const withCode = (text: string) =>
  text.split("`").map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));

function describeMargin(status: Status): string {
  const { voters, up, needed } = countVoters(status);
  if (voters === 1) return "With one voting node, it stops if that node fails.";
  if (up < needed) return `It needs ${needed} of its ${voters} voting nodes.`;
  if (up === needed) return "It stops if one more node fails.";
  return `It keeps working if ${plural(up - needed, "node")} ${up - needed === 1 ? "fails" : "fail"}.`;
}

/**
 * Reads the findings again immediately when the leader or the set of responding members changes.
 */
export function Health({ status }: { status: Status }) {
  const client = useClient();
  const outage = useOutage();
  const query = useQuery({
    queryKey: ["findings", status.leader, status.members.map(({ id }) => id)],
    queryFn: ({ signal }) => client.cluster.findings({ signal }),
    refetchInterval: 3 * REFRESH_MS,
    gcTime: 0,
  });
  return (
    <section className="card" aria-label="Health">
      <Loaded query={query}>
        {({ findings }) => {
          const tone = outage ? "danger" : findings.length > 0 ? "warn" : "ok";
          const { Icon, title } = VERDICTS[tone];
          return (
            <>
              <div className={`verdict ${tone}`}>
                <Icon />
                <div>
                  <h2>{title}</h2>
                  <p className="hint">
                    {tone === "ok" && "There is nothing to do. "}
                    {describeMargin(status)}
                  </p>
                </div>
              </div>
              {findings.map(({ severity, message, hint }) => (
                <Notice key={message} tone={severity === "error" ? "danger" : "warn"}>
                  {withCode(message)}
                  {hint && (
                    <p className="hint">
                      <b>What to do:</b> {withCode(hint)}
                    </p>
                  )}
                </Notice>
              ))}
            </>
          );
        }}
      </Loaded>
    </section>
  );
}
