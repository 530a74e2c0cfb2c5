//! Configures the OpenTelemetry SDK from the `traces` settings and the `OTEL_*` variables.
//!
//! The SDK batches spans on its own thread, so requests never wait for the collector. It reads most
//! variables itself. Those that it does not implement in version 0.33 are read here.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use quorate_server::ServerConfig;
use quorate_server::integration::{
    Route, SPANS_DROPPED, otel_variable, parse_http_url, root_cause,
};
use reqwest::{Certificate, ClientBuilder, Identity};
use tokio::runtime::{self, Runtime};

type BoxError = Box<dyn Error + Send + Sync>;

/// The default of `OTEL_EXPORTER_OTLP_TIMEOUT`.
const DEFAULT_TIMEOUT_MS: u64 = 10_000;

pub(super) struct Export {
    pub(super) provider: SdkTracerProvider,
    pub(super) tracer: SdkTracer,
    /// Whether the sampler may select requests that have no trace context.
    pub(super) samples_roots: bool,
}

impl Export {
    pub(super) fn new(url: &str, config: &ServerConfig) -> Result<Export, BoxError> {
        // The exporter would fall back to HTTP, and then fail obscurely against a gRPC port.
        if let Some((name, protocol)) =
            exporter_variable("PROTOCOL").filter(|(_, p)| p != "http/protobuf")
        {
            return Err(format!(
                "{name}={protocol} is not supported; use http/protobuf, usually on port 4318"
            )
            .into());
        }
        let builder = SdkTracerProvider::builder()
            .with_resource(resource(config.node_id()))
            .with_batch_exporter(Exporter::new(url)?);
        let with_roots = |sampler| Sampler::ParentBased(Box::new(sampler));
        let (builder, samples_roots) = match config.traces.sample_one_in {
            0 if otel_variable("OTEL_TRACES_SAMPLER").is_some() => (builder, true),
            0 => (builder.with_sampler(with_roots(Sampler::AlwaysOff)), false),
            n => {
                (builder.with_sampler(with_roots(Sampler::TraceIdRatioBased(1.0 / n as f64))), true)
            }
        };
        let provider = builder.build();
        Ok(Export { tracer: provider.tracer("quorate"), provider, samples_roots })
    }
}

/// A node that is about to join does not know its id yet.
fn resource(node: Option<u64>) -> Resource {
    Resource::builder_empty()
        .with_service_name("quorate")
        .with_attributes(node.map(|node| KeyValue::new("service.instance.id", format!("n{node}"))))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detectors(&[
            Box::new(TelemetryResourceDetector),
            Box::new(EnvResourceDetector::new()),
        ])
        .with_attributes(
            otel_variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)),
        )
        .build()
}

fn otlp_exporter(url: &str) -> Result<opentelemetry_otlp::SpanExporter, BoxError> {
    let url = parse_http_url(url).map_err(|reason| format!("invalid OTLP endpoint: {reason}"))?;
    let timeout_ms = exporter_variable("TIMEOUT").and_then(|(_, ms)| ms.parse().ok());
    let timeout = Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS));
    let client = with_tls(Route::to(&url).client(), url.scheme() == "https")?
        .timeout(timeout)
        .build()
        .map_err(|error| format!("cannot set up TLS for traces: {}", root_cause(&error)))?;
    let builder = opentelemetry_otlp::SpanExporter::builder().with_http();
    Ok(builder.with_http_client(client).with_endpoint(url.as_str()).build()?)
}

fn with_tls(mut client: ClientBuilder, is_https: bool) -> Result<ClientBuilder, BoxError> {
    if let Some(roots) = read_pem("CERTIFICATE", "CERTIFICATE")? {
        client = client.tls_certs_only(Certificate::from_pem_bundle(roots.as_bytes())?);
    } else if !is_https {
        // Loading the system's CAs fails in a container that has none.
        client = client.tls_certs_only([]);
    }
    let chain = read_pem("CLIENT_CERTIFICATE", "CERTIFICATE")?;
    let key = read_pem("CLIENT_KEY", "PRIVATE KEY")?;
    match (chain, key) {
        (Some(chain), Some(key)) => {
            Ok(client.identity(Identity::from_pem(format!("{chain}\n{key}").as_bytes())?))
        }
        (None, None) => Ok(client),
        _ => {
            Err("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY"
                .into())
        }
    }
}

/// Returns the name and value of `OTEL_EXPORTER_OTLP_[TRACES_]<suffix>`.
fn exporter_variable(suffix: &str) -> Option<(String, String)> {
    let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{suffix}"));
    names.into_iter().find_map(|name| otel_variable(&name).map(|value| (name, value)))
}

/// Reads the PEM file that a variable names. It has a section whose label ends with `label`.
fn read_pem(suffix: &str, label: &str) -> Result<Option<String>, BoxError> {
    let Some((name, path)) = exporter_variable(suffix) else { return Ok(None) };
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("{name}: cannot read {path}: {error}"))?;
    if !text.contains(&format!("{label}-----")) {
        return Err(format!("{name}: {path} has no PEM section of the expected kind").into());
    }
    Ok(Some(text))
}

/// Sends batches to the collector. Counts the spans of failed exports, and logs when an outage
/// begins and ends.
#[derive(Debug)]
struct Exporter {
    exporter: opentelemetry_otlp::SpanExporter,
    /// The HTTP client needs a runtime, and the SDK's thread has none. The server's runtime would
    /// not do, because the last spans are exported after the server has stopped.
    runtime: Runtime,
    is_failing: AtomicBool,
}

impl Exporter {
    fn new(url: &str) -> Result<Exporter, BoxError> {
        let exporter = otlp_exporter(url)?;
        // A worker thread notices when the collector closes a connection between two batches.
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("trace-export")
            .enable_all()
            .build()?;
        Ok(Exporter { exporter, runtime, is_failing: AtomicBool::new(false) })
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let len = batch.len() as u64;
        let result = self.runtime.block_on(self.exporter.export(batch));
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
