import { QueryCache, QueryClient, QueryClientProvider, useQuery } from "@tanstack/react-query";
import { Client, QuorateError } from "quorate";
import { type ReactNode, useEffect, useMemo, useState } from "react";
import { isDev } from "./api/dev";
import { exactIntegers } from "./api/json";
import { beginSignIn, finishSignIn, keepSignedIn } from "./api/oidc";
import { SessionContext } from "./api/session";
import { formValues } from "./components/hooks";
import { Loaded, Notice } from "./components/Notice";
import { describeError } from "./format";
import logo from "./logo.svg";

/** The token is kept for this tab only, and never in the URL. */
const TOKEN_KEY = "quorate-token";
/** The client retries for this long, which covers an election. */
const TIMEOUT_MS = 8000;

const isUnauthenticated = (error: unknown) =>
  error instanceof QuorateError && error.code === "unauthenticated";

const connect = (token?: string) =>
  new Client({ token, timeoutMs: TIMEOUT_MS, reviver: exactIntegers });

/** Completes a single sign-on, before the page is drawn. Returns why it has failed, if it has. */
export async function resumeSignIn(): Promise<unknown> {
  try {
    const token = await finishSignIn(connect());
    if (token) sessionStorage.setItem(TOKEN_KEY, token);
    return undefined;
  } catch (error) {
    return error;
  }
}

/** Lets the user sign in if the cluster needs that, and gives the views a client. */
export function SessionProvider({ failure, children }: { failure: unknown; children: ReactNode }) {
  const [token, setToken] = useState(() => sessionStorage.getItem(TOKEN_KEY) ?? undefined);
  const client = useMemo(() => connect(token), [token]);
  // The token with which the user has signed in. A renewal keeps it, and with it what is on the page.
  const [user, setUser] = useState(token);
  useEffect(() => {
    if (!user) return;
    return keepSignedIn(connect(), (renewed) => {
      sessionStorage.setItem(TOKEN_KEY, renewed);
      setToken(renewed);
    });
  }, [user]);
  // biome-ignore lint/correctness/useExhaustiveDependencies: the next user must not see what the previous user has read
  const cache = useMemo(() => {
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
    return cache;
  }, [user]);

  function changeToken(next?: string) {
    // The stored layouts of maps belong to the previous user too.
    sessionStorage.clear();
    if (next) sessionStorage.setItem(TOKEN_KEY, next);
    setToken(next);
    setUser(next);
  }

  return (
    <QueryClientProvider key={user} client={cache}>
      <Gate client={client} hasToken={token !== undefined} failure={failure} onToken={changeToken}>
        {children}
      </Gate>
    </QueryClientProvider>
  );
}

function Gate(props: {
  client: Client;
  hasToken: boolean;
  failure: unknown;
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
    return <SignIn refusal={hasToken ? query.error : props.failure} onToken={onToken} />;
  }
  // Someone without any role must be able to try again, or as someone else.
  if (query.error instanceof QuorateError && query.error.code === "forbidden") {
    return <SignIn refusal={props.failure ?? query.error} onToken={onToken} />;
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
  const settings = useQuery({
    queryKey: ["sign-in"],
    queryFn: ({ signal }) => connect().principals.signInSettings({ signal }),
  });
  const provider = settings.data?.oidc;
  const error = invalid ?? refusal ?? settings.error;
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
        {provider && (
          <button
            type="button"
            className="primary"
            onClick={() => beginSignIn(provider).catch(setInvalid)}
          >
            Sign in with {new URL(provider.issuer).hostname}
          </button>
        )}
        <label>
          Token
          <input name="token" type="password" autoComplete="off" required />
        </label>
        <p className="hint">
          An operator creates one with <code>quorate token create NAME --role reader</code>. It is
          kept until you close this tab.
        </p>
        {error ? (
          <Notice tone="danger">
            <p>{describeError(error)}</p>
            {error instanceof QuorateError && error.hint && <p>Hint: {error.hint}</p>}
          </Notice>
        ) : null}
        <button type="submit" className={provider ? undefined : "primary"}>
          {provider ? "Sign in with a token" : "Sign in"}
        </button>
      </form>
    </main>
  );
}
