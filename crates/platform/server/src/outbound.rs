//! The URLs of other systems to which Quorate sends requests, such as the trace collector and the
//! OpenID provider.

use std::error::Error;

use axum::http::Uri;
use reqwest::ClientBuilder;
use reqwest::redirect::Policy;
use url::{Host, Url};

/// How requests reach a URL (ADR 23).
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// Never through a proxy, which would mistake the address for its own, and would see plain text
    /// that was meant to stay on this host.
    Loopback,
    /// Through the proxy that the environment names for the URL, if there is one.
    Remote,
}

impl Route {
    /// Returns the route to `url`.
    pub fn to(url: &Url) -> Route {
        let is_loopback = match url.host() {
            Some(Host::Domain(name)) => name == "localhost",
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.to_canonical().is_loopback(),
            None => false,
        };
        if is_loopback { Route::Loopback } else { Route::Remote }
    }

    /// Begins a client for this route. It follows no redirects, because their URLs have not been
    /// validated.
    pub fn client(self) -> ClientBuilder {
        quorate_tls::install_default_provider();
        let builder = ClientBuilder::new()
            .redirect(Policy::none())
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
        match self {
            Route::Loopback => builder.no_proxy(),
            Route::Remote => builder,
        }
    }
}

/// Returns the message of the innermost error. The outer ones say only that a request failed.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.last().unwrap_or(error).to_string()
}

/// Parses an absolute `http` or `https` URL (RFC 9110, section 4.2).
///
/// # Errors
/// Returns the reason, which does not repeat the URL.
pub fn parse_http_url(text: &str) -> Result<Url, String> {
    // `Url` alone would repair mistakes as a browser does, such as spaces and missing slashes.
    let uri = text.parse::<Uri>().map_err(|error| error.to_string())?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let Some(authority) = uri.authority().filter(|it| is_http && !it.host().is_empty()) else {
        return Err("it must start with http:// or https:// and name a host".to_owned());
    };
    // Operators can see the URL, so it must not contain a secret.
    if authority.as_str().contains('@') {
        return Err("it must not contain a user name or password".to_owned());
    }
    Url::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use axum::response::Redirect;

    use super::{Route, parse_http_url};

    #[tokio::test]
    async fn redirects_are_not_followed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let app = axum::Router::new().fallback(async || Redirect::temporary("/elsewhere"));
        tokio::spawn(axum::serve(listener, app).into_future());
        let client = Route::Loopback.client().build().unwrap();
        assert_eq!(client.post(url).send().await.unwrap().status(), 307);
    }

    #[test]
    fn only_loopback_hosts_always_bypass_the_proxy() {
        let route = |host| Route::to(&parse_http_url(&format!("http://{host}/")).unwrap());
        for host in ["LocalHost", "127.0.0.2", "2130706433", "[::1]", "[::ffff:127.0.0.1]"] {
            assert_eq!(route(host), Route::Loopback, "{host}");
        }
        for host in ["localhost.example", "127.0.0.1.example", "10.0.0.1", "[fd00::1]"] {
            assert_eq!(route(host), Route::Remote, "{host}");
        }
    }

    #[test]
    fn a_url_needs_an_http_scheme_a_host_and_a_valid_port() {
        for url in ["http://a", "https://a:/b", "http://a:65535/b?c=d@e", "http://[::1]:80"] {
            assert!(parse_http_url(url).is_ok(), "{url}");
        }
        for (url, reason) in [
            ("collector:4318", "must start with"),
            ("ftp://a", "must start with"),
            ("http://:80", "must start with"),
            ("http://ann:secret@a", "password"),
            ("http://a:65536", "port"),
            ("http://[::1]:http", "port"),
        ] {
            let error = parse_http_url(url).unwrap_err();
            assert!(error.contains(reason), "{url}: {error}");
        }
    }
}
