import { RaftDetailsProvider } from "./components/RaftDetails";
import "@fontsource-variable/inter/wght.css";
import "./styles.css";
import { createRoot } from "react-dom/client";
import { HashRouter } from "react-router";
import { App } from "./App";
import { resumeSignIn, SessionProvider } from "./SessionProvider";

const failure = await resumeSignIn();

createRoot(document.getElementById("root") as HTMLElement).render(
  <HashRouter>
    <SessionProvider failure={failure}>
      <RaftDetailsProvider>
        <App />
      </RaftDetailsProvider>
    </SessionProvider>
  </HashRouter>,
);
