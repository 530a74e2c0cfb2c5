//! Configures the OpenTelemetry SDK from the `traces` settings and the `OTEL_*` variables.
//!
//! The SDK batches spans on its own thread, so requests never wait for the collector. It reads most
//! variables itself. Those that it does not implement in version 0.33 are read here.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use prometheus_client::metrics::counter::Counter;
use reqwest::{Certificate, Identity};

use crate::config::ServerConfig;

type BoxError = Box<dyn Error + Send + Sync>;

/// Set by [`init_telemetry`](super::init_telemetry) if a collector is configured.
pub(super) static EXPORT: OnceLock<Export> = OnceLock::new();
pub(super) static SPANS_DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The default of `OTEL_EXPORTER_OTLP_TIMEOUT`.
const DEFAULT_TIMEOUT_MS: u64 = 10_000;

pub(super) struct Export {
    pub(super) provider: SdkTracerProvider,
    pub(super) tracer: SdkTracer,
    /// Whether the sampler may select requests that have no trace context.
    pub(super) samples_roots: bool,
}

impl Export {
    /// Returns `None` if no collector is configured or export is disabled.
    pub(super) fn new(config: &ServerConfig) -> Result<Option<Export>, BoxError> {
        let is =
            |name, value: &str| variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
        if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
            return Ok(None);
        }
        let traces_url = |base: &str| format!("{}/v1/traces", base.trim_end_matches('/'));
        let url = (config.traces.endpoint.as_deref().map(traces_url))
            .or_else(|| variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))
            .or_else(|| variable("OTEL_EXPORTER_OTLP_ENDPOINT").as_deref().map(traces_url));
        let Some(url) = url else { return Ok(None) };

        // The exporter would fall back to HTTP, and then fail obscurely against a gRPC port.
        if let Some((name, protocol)) =
            exporter_variable("PROTOCOL").filter(|(_, p)| p != "http/protobuf")
        {
            return Err(format!(
                "{name}={protocol} is not supported; use http/protobuf, usually on port 4318"
            )
            .into());
        }
        // reqwest's blocking client must not be built on an async runtime's thread.
        let exporter = std::thread::spawn(move || otlp_exporter(&url)).join();
        let exporter = exporter.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let builder = SdkTracerProvider::builder()
            .with_resource(resource(config.node.id))
            .with_batch_exporter(CountingExporter { exporter, is_failing: AtomicBool::new(false) });
        let with_roots = |sampler| Sampler::ParentBased(Box::new(sampler));
        let (builder, samples_roots) = match config.traces.sample_one_in {
            0 if variable("OTEL_TRACES_SAMPLER").is_some() => (builder, true),
            0 => (builder.with_sampler(with_roots(Sampler::AlwaysOff)), false),
            n => {
                (builder.with_sampler(with_roots(Sampler::TraceIdRatioBased(1.0 / n as f64))), true)
            }
        };
        let provider = builder.build();
        Ok(Some(Export { tracer: provider.tracer("quorate"), provider, samples_roots }))
    }
}

fn resource(node: u64) -> Resource {
    Resource::builder_empty()
        .with_service_name("quorate")
        .with_attribute(KeyValue::new("service.instance.id", format!("n{node}")))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detectors(&[
            Box::new(TelemetryResourceDetector),
            Box::new(EnvResourceDetector::new()),
        ])
        .with_attributes(
            variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)),
        )
        .build()
}

fn otlp_exporter(url: &str) -> Result<opentelemetry_otlp::SpanExporter, BoxError> {
    let scheme = reqwest::Url::parse(url).map(|url| url.scheme().to_owned()).unwrap_or_default();
    if scheme != "http" && scheme != "https" {
        return Err(format!("invalid OTLP endpoint `{url}`; expected an http or https URL").into());
    }
    // Fails only if the process already has a provider, which works as well.
    #[expect(deprecated, reason = "ring is the provider that the rest of the workspace uses")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let timeout_ms = exporter_variable("TIMEOUT").and_then(|(_, ms)| ms.parse().ok());
    let mut client = reqwest::blocking::Client::builder()
        .timeout(Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)));
    if let Some(pem) = read_pem("CERTIFICATE")? {
        client = client.tls_certs_only(Certificate::from_pem_bundle(&pem)?);
    } else if scheme == "http" {
        // Loading the system's CAs fails in a container that has none.
        client = client.tls_certs_only([]);
    }
    match (read_pem("CLIENT_CERTIFICATE")?, read_pem("CLIENT_KEY")?) {
        (Some(certificate), Some(key)) => {
            client = client.identity(Identity::from_pem(&[certificate, key].join(&b'\n'))?);
        }
        (None, None) => {}
        _ => {
            return Err(
                "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY"
                    .into(),
            );
        }
    }
    let builder = opentelemetry_otlp::SpanExporter::builder().with_http();
    Ok(builder.with_http_client(client.build()?).with_endpoint(url).build()?)
}

/// The OpenTelemetry specification treats an empty variable as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the name and value of `OTEL_EXPORTER_OTLP_[TRACES_]<suffix>`.
fn exporter_variable(suffix: &str) -> Option<(String, String)> {
    let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{suffix}"));
    names.into_iter().find_map(|name| variable(&name).map(|value| (name, value)))
}

fn read_pem(suffix: &str) -> Result<Option<Vec<u8>>, BoxError> {
    let Some((name, path)) = exporter_variable(suffix) else { return Ok(None) };
    Ok(Some(std::fs::read(&path).map_err(|error| format!("{name}: cannot read {path}: {error}"))?))
}

/// Counts the spans of failed exports, and logs when an outage begins and ends.
#[derive(Debug)]
struct CountingExporter {
    exporter: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let len = batch.len() as u64;
        let result = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match result {
            Ok(()) if was_failing => tracing::info!("trace export has recovered"),
            Ok(()) => {}
            Err(error) => {
                if !was_failing {
                    let hint = "check the collector and its endpoint; log level opentelemetry=debug,info shows details";
                    tracing::warn!(%error, hint, "cannot export traces");
                }
                SPANS_DROPPED.inc_by(len);
            }
        }
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
