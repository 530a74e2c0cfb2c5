// Single sign-on: the authorization code flow with PKCE. The ID token is the bearer token.

import { type User, UserManager } from "oidc-client-ts";
import type { Schemas } from "quorate";

/** The provider's settings, which the page needs again when the browser returns to it. */
const PROVIDER_KEY = "quorate-oidc";
/** A session is renewed when this share of its token's remaining life has passed. */
const RENEW_AFTER = 0.75;

function userManager(): UserManager | undefined {
  const saved = sessionStorage.getItem(PROVIDER_KEY);
  if (!saved) return undefined;
  const { client_id, scopes, ...metadata }: Schemas["OidcClient"] = JSON.parse(saved);
  return new UserManager({
    authority: metadata.issuer,
    metadata,
    client_id,
    scope: scopes.join(" "),
    redirect_uri: new URL("/ui/", location.href).href,
    // That would follow the access token, and needs a frame if there is no refresh token.
    automaticSilentRenew: false,
  });
}

/** Leaves the page for that of the provider. */
export async function beginSignIn(provider: Schemas["OidcClient"]) {
  sessionStorage.setItem(PROVIDER_KEY, JSON.stringify(provider));
  // Otherwise the provider may ignore the scope (OpenID Connect Core 1.0, section 11).
  const prompt = provider.scopes.includes("offline_access") ? "consent" : undefined;
  await userManager()?.signinRedirect({ state: location.hash, prompt });
}

/**
 * If the browser has just returned from the provider, returns the token and goes back to the view
 * that was open.
 *
 * @throws If the provider has refused.
 */
export async function finishSignIn(): Promise<string | undefined> {
  const url = new URL(location.href);
  if (!url.searchParams.has("state")) return undefined;
  // The code must not stay in the browser's history.
  history.replaceState(null, "", url.pathname);
  const user = await userManager()?.signinRedirectCallback(url.href);
  history.replaceState(null, "", url.pathname + (user?.state ?? ""));
  return user?.id_token;
}

/** Renews the session for as long as the provider allows. Returns a function that stops that. */
export function keepSignedIn(onToken: (token: string) => void): () => void {
  const manager = userManager();
  let timer: number | undefined;
  let isStopped = false;
  function schedule(user: User | null | undefined) {
    const leftMs = (user?.profile.exp ?? 0) * 1000 - Date.now();
    if (isStopped || !user?.refresh_token || leftMs <= 0) return;
    const renew = async () => {
      // After a failure, the next attempt comes before the token expires.
      const renewed = await manager?.signinSilent().catch(() => undefined);
      if (renewed?.id_token && !isStopped) onToken(renewed.id_token);
      schedule(renewed ?? user);
    };
    timer = window.setTimeout(renew, Math.min(Math.max(leftMs * RENEW_AFTER, 1000), 3_600_000));
  }
  void manager?.getUser().then(schedule);
  return () => {
    isStopped = true;
    clearTimeout(timer);
  };
}
