import { Link } from "react-router";
import { routes } from "../routes";

export function InstanceLink({ machine, id }: { machine: string; id: string }) {
  return <Link to={routes.instance(machine, id)}>{`${machine}/${id}`}</Link>;
}
