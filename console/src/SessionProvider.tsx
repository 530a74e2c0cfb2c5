import { QueryCache, QueryClient, QueryClientProvider, useQuery } from "@tanstack/react-query";
import { Client, QuorateError } from "quorate";
import { type ReactNode, useMemo, useState } from "react";
import { isDev } from "./api/dev";
import { exactIntegers } from "./api/json";
import { SessionContext } from "./api/session";
import { formValues } from "./components/hooks";
import { ErrorNotice, Loaded } from "./components/Notice";
import logo from "./logo.svg";

/** The token is kept for this tab only, and never in the URL. */
const TOKEN_KEY = "quorate-token";
/** The client retries for this long, which covers an election. */
const TIMEOUT_MS = 8000;

const isUnauthenticated = (error: unknown) =>
  error instanceof QuorateError && error.code === "unauthenticated";

const connect = (token?: string) =>
  new Client({ token, timeoutMs: TIMEOUT_MS, reviver: exactIntegers });

/** Asks for a token if the cluster needs one, and gives the views a client. */
export function SessionProvider({ children }: { children: ReactNode }) {
  const [token, setToken] = useState(() => sessionStorage.getItem(TOKEN_KEY) ?? undefined);
  // Each token has its own cache, so that nobody sees what the previous user has read.
  const [client, cache] = useMemo(() => {
    const cache: QueryClient = new QueryClient({
      // Without `always`, nothing is sent while the browser is offline, even to this host.
      defaultOptions: {
        queries: { retry: false, networkMode: "always" },
        mutations: { networkMode: "always" },
      },
      queryCache: new QueryCache({
        onError(error, { queryKey }) {
          if (isUnauthenticated(error) && queryKey[0] !== "access") {
            void cache.invalidateQueries({ queryKey: ["access"] });
          }
        },
      }),
    });
    return [connect(token), cache];
  }, [token]);

  function changeToken(next?: string) {
    // The stored layouts of maps belong to the previous user too.
    sessionStorage.clear();
    if (next) sessionStorage.setItem(TOKEN_KEY, next);
    setToken(next);
  }

  return (
    <QueryClientProvider key={token} client={cache}>
      <Gate client={client} hasToken={token !== undefined} onToken={changeToken}>
        {children}
      </Gate>
    </QueryClientProvider>
  );
}

function Gate(props: {
  client: Client;
  hasToken: boolean;
  onToken: (token?: string) => void;
  children: ReactNode;
}) {
  const { client, hasToken, onToken } = props;
  const query = useQuery({
    queryKey: ["access"],
    queryFn: ({ signal }) => client.principals.me({ signal }),
    refetchInterval: ({ state }) => (state.data ? 60_000 : !isUnauthenticated(state.error) && 3000),
    // The page must be able to start nodes while none is running.
    initialData: isDev ? { roles: ["operator"] } : undefined,
  });
  if (isUnauthenticated(query.error)) {
    return <SignIn refusal={hasToken ? query.error : undefined} onToken={onToken} />;
  }
  if (!query.data) return <Loaded query={query}>{() => null}</Loaded>;
  const signOut = hasToken ? () => onToken() : undefined;
  return (
    <SessionContext value={{ client, access: query.data, signOut }}>
      {props.children}
    </SessionContext>
  );
}

function SignIn({ refusal, onToken }: { refusal: unknown; onToken: (token: string) => void }) {
  const [invalid, setInvalid] = useState<unknown>();
  function submit(form: HTMLFormElement) {
    const token = formValues(form).token?.trim() ?? "";
    try {
      connect(token);
      onToken(token);
    } catch (error) {
      setInvalid(error);
    }
  }
  return (
    <main className="sign-in">
      <form
        className="card stack"
        onSubmit={(event) => {
          event.preventDefault();
          submit(event.currentTarget);
        }}
      >
        <img src={logo} alt="" width={40} height={40} />
        <h1>Sign in to Quorate</h1>
        <label>
          Token
          <input name="token" type="password" autoComplete="off" required />
        </label>
        <p className="hint">
          An operator creates one with <code>quorate token create NAME --role reader</code>. It is
          kept until you close this tab.
        </p>
        <ErrorNotice error={invalid ?? refusal} />
        <button type="submit" className="primary">
          Sign in
        </button>
      </form>
    </main>
  );
}
