import { TriangleAlert } from "lucide-react";
import { Link } from "react-router";
import type { Outage } from "../api/health";
import { plural } from "../format";
import { routes } from "../routes";

/** What has happened, what that means, and what to do. */
function explain(outage: Outage): [title: string, text: string] {
  switch (outage.kind) {
    case "no quorum": {
      const { up, voters, needed } = outage;
      return [
        "The cluster has lost its quorum.",
        `It needs ${needed} of its ${voters} nodes, and only ${up} can be reached. It accepts no changes, ` +
          `fires no timers and starts no tasks until you start ${plural(needed - up, "more node")} or ` +
          "repair the network. Then it continues where it stopped.",
      ];
    }
    case "election":
      return [
        "The cluster is choosing a new leader.",
        "Changes wait until it has one, which usually takes a few seconds.",
      ];
    case "unreachable":
      return [
        "The console cannot reach the cluster.",
        "Check your network and the node that serves this page, or open the console of another node.",
      ];
  }
}

export function OutageBanner({ outage }: { outage: Outage }) {
  const [title, text] = explain(outage);
  const isBrief = outage.kind === "election";
  return (
    <section className={`outage notice ${isBrief ? "warn" : "danger"}`} aria-label="Outage">
      <TriangleAlert />
      <p role={isBrief ? "status" : "alert"}>
        <b>{title}</b> {text} <b>What you see may be out of date.</b>{" "}
        {outage.kind !== "unreachable" && <Link to={routes.cluster}>See which nodes are down</Link>}
      </p>
    </section>
  );
}
