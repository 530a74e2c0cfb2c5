import "@fontsource-variable/inter/wght.css";
import "./styles.css";
import { createRoot } from "react-dom/client";
import { HashRouter } from "react-router";
import { App } from "./App";
import { SessionProvider } from "./SessionProvider";

createRoot(document.getElementById("root") as HTMLElement).render(
  <HashRouter>
    <SessionProvider>
      <App />
    </SessionProvider>
  </HashRouter>,
);
