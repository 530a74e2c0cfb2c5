import { Activity, Cog, LayoutDashboard, LogOut, Server, Workflow } from "lucide-react";
import { Link, NavLink, Outlet, Route, Routes, useMatch } from "react-router";
import { useClockSync } from "./api/clock";
import { OutageContext, useClusterStatus, useOutageMonitor } from "./api/health";
import { useMachines, useSummary } from "./api/queries";
import { useSession } from "./api/session";
import { useMachineName } from "./components/hooks";
import { Empty } from "./components/Notice";
import { OutageBanner } from "./components/OutageBanner";
import { RaftDetailsSwitch } from "./components/RaftDetails";
import { SearchBox } from "./components/SearchBox";
import { Title } from "./components/Title";
import { formatCount } from "./format";
import logo from "./logo.svg";
import { routes } from "./routes";
import { Cluster } from "./views/cluster/Cluster";
import { Definition } from "./views/definition/Definition";
import { Feed } from "./views/Feed";
import { Incidents } from "./views/incidents/Incidents";
import { Instance } from "./views/instance/Instance";
import { Instances } from "./views/instances/Instances";
import { Machine } from "./views/Machine";
import { Machines } from "./views/Machines";
import { Overview } from "./views/Overview";
import { Simulator } from "./views/Simulator";
import { Tasks } from "./views/tasks/Tasks";
import { Workers } from "./views/Workers";

export function App() {
  useClockSync();
  const outage = useOutageMonitor();
  // That view reports on the outage itself, so it is not out of date.
  const isCluster = useMatch(routes.cluster);
  const isStale = outage && (!isCluster || outage.kind === "unreachable");
  return (
    <div className="app">
      <button
        type="button"
        className="skip"
        onClick={() => document.querySelector("main")?.focus()}
      >
        Skip to content
      </button>
      <Sidebar />
      <OutageContext value={outage}>
        <div className="content">
          {outage && <OutageBanner outage={outage} />}
          <main tabIndex={-1} className={isStale ? "is-stale" : undefined}>
            <SearchBox />
            <Routes>
              <Route index element={<Overview />} />
              <Route path="machines" element={<Machines />} />
              <Route path="machines/:machine" element={<MachineLayout />}>
                <Route index element={<Machine />} />
                <Route path="instances" element={<Instances />} />
                <Route path="instance" element={<Instance />} />
                <Route path="tasks" element={<Tasks />} />
                <Route path="incidents" element={<Incidents />} />
                <Route path="definition" element={<Definition />} />
                <Route path="simulator" element={<Simulator />} />
              </Route>
              <Route path="workers" element={<Workers />} />
              <Route path="feed" element={<Feed />} />
              <Route path="cluster" element={<Cluster />} />
              <Route path="*" element={<NotFound />} />
            </Routes>
          </main>
        </div>
      </OutageContext>
    </div>
  );
}

function NotFound() {
  return (
    <Empty>
      <Title>Not found</Title>
      There is no such page.
    </Empty>
  );
}

function Sidebar() {
  const { access, signOut } = useSession();
  const machines = useMachines().data ?? [];
  const name = useClusterStatus().data?.cluster_name;
  return (
    <nav className="sidebar" aria-label="Main">
      <Link className="brand" to="/" aria-label="Quorate">
        <img src={logo} alt="" width={26} height={26} />
        <span>Quorate</span>
      </Link>
      {name && (
        <p className="cluster-name" title="The name of the cluster">
          {name}
        </p>
      )}
      <NavLink to={routes.overview} end>
        <LayoutDashboard /> Overview
      </NavLink>
      <NavLink to={routes.machines} end>
        <Workflow /> Machines
      </NavLink>
      <ul>
        {machines.map(({ machine, instances }) => (
          <li key={machine}>
            <NavLink to={routes.machine(machine)} title={machine}>
              <span>{machine}</span>
              <small>{formatCount(instances)}</small>
            </NavLink>
          </li>
        ))}
      </ul>
      <NavLink to={routes.workers()}>
        <Cog /> Workers
      </NavLink>
      <NavLink to={routes.feed()}>
        <Activity /> Feed
      </NavLink>
      <NavLink to={routes.cluster}>
        <Server /> Cluster
      </NavLink>
      <RaftDetailsSwitch />
      {access.groups_warning && (
        <details className="notice warn">
          <summary>No groups</summary>
          You may lack roles, because {access.groups_warning}.
        </details>
      )}
      {access.name && (
        <div className="user">
          <span title={access.roles.join(", ")}>{access.display_name ?? access.name}</span>
          {signOut && (
            <button type="button" onClick={signOut}>
              <LogOut /> Sign out
            </button>
          )}
        </div>
      )}
    </nav>
  );
}

function MachineLayout() {
  const machine = useMachineName();
  const isInstance = useMatch("/machines/:machine/instance");
  const summary = useSummary(machine);
  return (
    <>
      <Title>{machine}</Title>
      <header className="page-header with-tabs">
        <h1>{machine}</h1>
        {summary && (
          <p className="hint">
            Version {summary.version}
            {summary.description && ` · ${summary.description}`}
          </p>
        )}
        <nav className="tabs" aria-label="Machine">
          <NavLink to={routes.machine(machine)} end>
            Map
          </NavLink>
          <NavLink to={routes.instances(machine)} className={isInstance ? "active" : undefined}>
            Instances
          </NavLink>
          <NavLink to={routes.tasks(machine)}>Tasks</NavLink>
          <NavLink to={routes.incidents(machine)}>Incidents</NavLink>
          <NavLink to={routes.definition(machine)}>Definition</NavLink>
          <NavLink to={routes.simulator(machine)}>Simulator</NavLink>
        </nav>
      </header>
      <Outlet key={machine} />
    </>
  );
}
