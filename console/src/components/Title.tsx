import { useClusterStatus } from "../api/health";

/** The title of the document. It begins with the cluster's name, which a narrow tab still shows. */
export function Title({ children }: { children: string }) {
  const name = useClusterStatus().data?.cluster_name;
  return <title>{`${name ? `[${name}] ` : ""}${children} · Quorate`}</title>;
}
