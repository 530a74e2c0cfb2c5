//! Posts signed messages to a URL, as in Standard Webhooks 1.0.0. `quorate task run --url` and
//! `quorate watch --url` share this code.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_api::feed::Start;
use quorate_server::integration::{Route, parse_http_url, root_cause};
use quorate_tls::ClientTls;
use reqwest::header::{self, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, Response, Url};
use ring::hmac;
use serde_json::{Value, json};

use crate::error::CliError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest `Retry-After` that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60 * 60);

#[derive(clap::Args, Debug)]
pub(crate) struct WebhookArgs {
    /// Post to this URL
    #[arg(long)]
    url: Option<String>,
    /// Sign the requests with each secret in this file, one `whsec_...` per line
    #[arg(long, value_name = "FILE", requires = "url")]
    secret_file: Option<PathBuf>,
    /// Add the headers in this file, one `Name: value` per line
    #[arg(long, value_name = "FILE", requires = "url")]
    headers_file: Option<PathBuf>,
}

/// A URL that receives messages.
pub(crate) struct Webhook {
    client: Client,
    url: Url,
    keys: Vec<hmac::Key>,
}

pub(crate) struct Message {
    /// The `webhook-id`, which is the same in all attempts. It must not contain a full stop.
    pub(crate) id: String,
    /// The `type` in the body.
    pub(crate) kind: String,
    /// The Unix time of the occurrence, in milliseconds.
    pub(crate) time_ms: u64,
    pub(crate) data: Value,
}

impl Webhook {
    /// Returns `None` without `--url`. It sends no request.
    pub(crate) fn open(args: &WebhookArgs) -> Result<Option<Webhook>, CliError> {
        let Some(url) = &args.url else { return Ok(None) };
        let url = parse_http_url(url)
            .map_err(|reason| CliError::usage(format!("invalid --url: {reason}")))?;
        let keys = parse_lines(args.secret_file.as_deref(), parse_secret)?;
        let headers = parse_lines(args.headers_file.as_deref(), parse_header)?;
        let client = Route::to(&url)
            .client()
            .tls_backend_preconfigured(ClientTls::system()?.config())
            .connect_timeout(CONNECT_TIMEOUT)
            .default_headers(HeaderMap::from_iter(headers))
            .build()
            .map_err(|error| CliError::usage(root_cause(&error)))?;
        Ok(Some(Webhook { client, url, keys }))
    }

    /// Makes one attempt, and returns once the head of the response has arrived. The caller sets the
    /// timeout.
    pub(crate) async fn post(&self, message: &Message) -> reqwest::Result<Response> {
        let Message { id, kind, time_ms, data } = message;
        let timestamp = Start::TimeMs(*time_ms).to_string();
        let body = json!({ "type": kind, "timestamp": timestamp, "data": data }).to_string();
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut request = self
            .client
            .post(self.url.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", now_s);
        if !self.keys.is_empty() {
            let content = format!("{id}.{now_s}.{body}");
            let sign = |key| BASE64_STANDARD.encode(hmac::sign(key, content.as_bytes()));
            let signatures: Vec<_> =
                self.keys.iter().map(|key| format!("v1,{}", sign(key))).collect();
            request = request.header("webhook-signature", signatures.join(" "));
        }
        request.body(body).send().await
    }
}

/// Returns the delay that a response asks for, in seconds or as a date (RFC 9110, section 10.2.3).
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    let until_date =
        || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    Some(text.parse().ok().map(Duration::from_secs).or_else(until_date)?.min(MAX_RETRY_AFTER))
}

/// Parses the lines of a file that are not empty. An error never quotes a line, which may be secret.
fn parse_lines<T>(
    path: Option<&Path>,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<Vec<T>, CliError> {
    let Some(path) = path else { return Ok(Vec::new()) };
    let invalid = |reason: String| CliError::usage(format!("{}: {reason}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    if text.trim().is_empty() {
        return Err(invalid("the file is empty".to_owned()));
    }
    (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty())
        .map(|(number, line)| parse(line).map_err(|why| invalid(format!("line {number}: {why}"))))
        .collect()
}

fn parse_secret(line: &str) -> Result<hmac::Key, &'static str> {
    let key = line.strip_prefix("whsec_").and_then(|text| BASE64_STANDARD.decode(text).ok());
    let key = key.filter(|key| (24..=64).contains(&key.len()));
    let key = key.ok_or("a secret must be `whsec_` followed by 24 to 64 bytes in base64")?;
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &key))
}

fn parse_header(line: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    const INVALID: &str = "expected `Name: value`";
    let (name, value) = line.split_once(':').ok_or(INVALID)?;
    let name: HeaderName = name.parse().map_err(|_| INVALID)?;
    let is_reserved = ["content-", "transfer-", "webhook-"];
    if is_reserved.iter().any(|start| name.as_str().starts_with(start)) {
        return Err("this header cannot be set");
    }
    Ok((name, value.trim().parse().map_err(|_| INVALID)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_bounded_number_of_seconds_or_a_date() {
        for (text, seconds) in [
            ("120", Some(120)),
            ("18446744073709551615", Some(3_600)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", Some(3_600)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", None),
            ("-1", None),
        ] {
            let headers = HeaderMap::from_iter([(header::RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers).map(|delay| delay.as_secs()), seconds, "{text}");
        }
    }
}
