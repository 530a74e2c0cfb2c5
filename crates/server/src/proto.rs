//! The descriptor of `proto/quorate.proto` with the route of each method, and the standard gRPC services: health and reflection.

use std::convert::Infallible;
use std::sync::LazyLock;

use hyper::http::{Request, Response};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate::Node;
use quorate_machine::Registry;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// The compiled `.proto` file; a test generates it.
const DESCRIPTOR: &[u8] = include_bytes!("../proto/quorate.bin");
/// The path prefix of all methods of the Quorate gRPC service.
pub(crate) const SERVICE: &str = "/quorate.v1.Quorate/";

pub(crate) static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTOR).expect("a test compares it with the source"));

/// Fields that are objects in the JSON interface, but strings in the protobuf messages.
pub(crate) const OBJECTS: [&str; 3] = ["context", "data", "definition"];

/// A method with one request and one answer.
pub(crate) struct Unary {
    pub(crate) input: MessageDescriptor,
    pub(crate) output: MessageDescriptor,
    pub(crate) route: String,
}

impl Unary {
    pub(crate) fn find(name: &str) -> Option<Unary> {
        let service = POOL.get_service_by_name(SERVICE.trim_matches('/'))?;
        let method = service.methods().find(|method| method.name() == name)?;
        let extension = POOL.get_extension_by_name("quorate.v1.route")?;
        let options = method.options();
        let route = options.get_extension(&extension).as_str().unwrap_or_default().to_owned();
        Some(Unary { input: method.input(), output: method.output(), route })
    }
}

/// A JSON value as text: a string without its quotes, and the empty text for null.
pub(crate) fn plain(value: Option<Value>) -> String {
    match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text,
        Some(other) => other.to_string(),
    }
}

/// A boxed standard gRPC service: health or reflection.
type Other = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The standard gRPC services: health and reflection.
#[derive(Clone)]
pub(crate) struct Others {
    pub(crate) health: Other,
    pub(crate) reflection: Other,
}

impl Others {
    /// Creates the services, and starts a task that keeps the gRPC health status up to date.
    pub(crate) fn start(node: Node<Registry>, stopping: CancellationToken) -> Others {
        let (reporter, health) = tonic_health::server::health_reporter();
        tokio::spawn(stopping.run_until_cancelled_owned(async move {
            loop {
                let serves = node.inspect(|status| status.leader.is_some() && !status.removed);
                let status = match serves {
                    true => tonic_health::ServingStatus::Serving,
                    false => tonic_health::ServingStatus::NotServing,
                };
                for service in ["", SERVICE.trim_matches('/')] {
                    reporter.set_service_status(service, status).await;
                }
                let changed = node.wait(|status| (status.leader.is_some() && !status.removed) != serves);
                if changed.await.is_err() {
                    return;
                }
            }
        }));
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTOR)
            .build_v1()
            .expect("a test compares the descriptor with its source");
        Others { health: BoxCloneSyncService::new(health), reflection: BoxCloneSyncService::new(reflection) }
    }
}
