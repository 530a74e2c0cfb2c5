//! The URLs to which the server sends requests: those of webhooks and of the trace collector.

use axum::http::Uri;

/// Parses an absolute `http` or `https` URL (RFC 9110, section 4.2).
///
/// # Errors
/// Returns the reason, which does not repeat the URL.
pub(crate) fn parse_http_url(text: &str) -> Result<Uri, String> {
    let uri = text.parse::<Uri>().map_err(|error| error.to_string())?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let Some(authority) = uri.authority().filter(|it| is_http && !it.host().is_empty()) else {
        return Err("it must start with http:// or https:// and name a host".to_owned());
    };
    // Operators can see the URL, and the HTTP client would not send the credentials.
    if authority.as_str().contains('@') {
        return Err("it must not contain a user name or password".to_owned());
    }
    // `Uri` treats an invalid port as none, so requests would go to the default port.
    let after_host = &authority.as_str()[authority.host().len()..];
    if !matches!(after_host, "" | ":") && authority.port().is_none() {
        return Err("invalid port number".to_owned());
    }
    Ok(uri)
}

#[cfg(test)]
mod tests {
    use super::parse_http_url;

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
