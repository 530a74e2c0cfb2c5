//! The parts of the OpenAPI document that all operations share. Only the generator compiles them.

use std::collections::BTreeMap;

use quorate_api::outcome::Rejection;
use quorate_api::problem::{self, Problem};
use utoipa::openapi::{ContentBuilder, Ref, RefOr, ResponseBuilder};
use utoipa::{IntoResponses, OpenApi, ToSchema};

/// Returns the OpenAPI document as the annotations of the handlers define it. `cargo xtask generate`
/// completes it, and writes the file that the server embeds.
pub fn annotated_openapi() -> serde_json::Value {
    let mut document = Base::openapi();
    for resource in super::RESOURCES {
        document.merge((resource.annotations)());
    }
    serde_json::json!(document)
}

#[derive(OpenApi)]
#[openapi(
    info(title = "Quorate", description = "Replicated state machines. Upload the definition of a machine, create instances of it, and propose events to them."),
    components(schemas(Problem, Rejected)),
    security(("token" = []), ()),
)]
struct Base;

/// The state machine has rejected the command. This is an outcome, not an error: a retry with the
/// same idempotency key gets the same response.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only describes the `rejected` variant of all outcomes")]
struct Rejected {
    #[schema(inline)]
    outcome: RejectedTag,
    #[serde(flatten)]
    rejection: Rejection,
    /// In a transaction, the index of the rejected step, counted from 0.
    step: Option<u64>,
}

#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
#[expect(dead_code, reason = "only describes a schema")]
enum RejectedTag {
    Rejected,
}

/// The responses of an operation whose command the state machine may reject.
pub(super) struct Rejections;

impl IntoResponses for Rejections {
    fn responses() -> BTreeMap<String, RefOr<utoipa::openapi::Response>> {
        // Errors share these statuses. Code generators pick one media type per status, so each
        // media type lists both schemas.
        let schema = utoipa::openapi::OneOfBuilder::new()
            .item(Ref::from_schema_name("Rejected"))
            .item(Ref::from_schema_name("Problem"));
        let content = ContentBuilder::new().schema(Some(schema)).build();
        let statuses = [
            ("403", "The caller lacks a role, or the signature is invalid"),
            ("404", "The machine, the instance, the stream or the task does not exist"),
            ("409", "The command conflicts with the definition or the current state"),
            ("413", "The request is too large"),
        ];
        let response = |(status, cause): (&str, &str)| {
            let response = ResponseBuilder::new()
                .description(format!(
                    "{cause}. A rejection is application/json; an error is application/problem+json."
                ))
                .content("application/json", content.clone())
                .content(problem::MEDIA_TYPE, content.clone());
            (status.to_owned(), response.build().into())
        };
        statuses.into_iter().map(response).collect()
    }
}
