//! Tests the HTTP status and the exit code of each response, and compares them with the tables in
//! the documentation.

use quorate_api::outcome::RejectionCode;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use quorate_api::status_codes::{Exit, StatusCodes};

/// `docs/reference/errors.md` must list every rejection code with its HTTP status and exit code.
/// The test also checks that `RejectionCode::TABLE` is in the order of the enum's variants.
#[test]
fn every_rejection_has_its_documented_status_and_exit_code() {
    let page = include_str!("../../../../docs/reference/errors.md");
    for (number, (code, name, StatusCodes { status, exit })) in (0..).zip(RejectionCode::TABLE) {
        assert_eq!(
            (code.number(), RejectionCode::from_number(number)),
            (number, Some(code)),
            "{name}"
        );
        assert_eq!(serde_json::to_value(code).unwrap(), name);
        let row = format!("\n| `{name}` | {status} | {} | ", exit.code());
        assert!(page.contains(&row), "docs/reference/errors.md lacks the row{row}");
    }
}

#[test]
fn problems_have_their_documented_status_and_exit_code() {
    for (code, status, exit) in [
        (ProblemCode::InvalidArgument, 400, Exit::Usage),
        (ProblemCode::UnknownRoute, 404, Exit::Error),
        (ProblemCode::MethodNotAllowed, 405, Exit::Error),
        (ProblemCode::InstanceNotFound, 404, Exit::NotFound),
        (ProblemCode::RequestTimeout, 408, Exit::Unavailable),
        (ProblemCode::IdempotencyConflict, 409, Exit::Conflict),
        (ProblemCode::LimitReached, 409, Exit::Rejected),
        (ProblemCode::QuotaExceeded, 409, Exit::Rejected),
        (ProblemCode::Refused, 409, Exit::Rejected),
        (ProblemCode::Compacted, 410, Exit::Error),
        (ProblemCode::UnsupportedMediaType, 415, Exit::Usage),
        (ProblemCode::Unauthenticated, 401, Exit::Error),
        (ProblemCode::Forbidden, 403, Exit::Error),
        (ProblemCode::UnknownHost, 421, Exit::Usage),
        (ProblemCode::Internal, 500, Exit::Error),
        (ProblemCode::NotReady, 503, Exit::Unavailable),
        (ProblemCode::RequestIdExpired, 504, Exit::Unknown),
        (ProblemCode::SessionUnknown, 504, Exit::Unknown),
        (ProblemCode::Other, 500, Exit::Error),
        (ProblemCode::MachineNotFound, 404, Exit::NotFound),
        (ProblemCode::VersionConflict, 409, Exit::Conflict),
        (ProblemCode::TooLarge, 413, Exit::Usage),
        (ProblemCode::InvalidDefinition, 422, Exit::Error),
        (ProblemCode::Overloaded, 429, Exit::Unavailable),
        (ProblemCode::DiskFull, 503, Exit::Unavailable),
        (ProblemCode::NotSupported, 501, Exit::Error),
        (ProblemCode::NoLeader, 503, Exit::Unavailable),
        (ProblemCode::Stopping, 503, Exit::Unavailable),
        (ProblemCode::TimedOut, 504, Exit::Unknown),
    ] {
        assert_eq!(
            (code.status_codes().status, code.status_codes().exit),
            (status, exit),
            "{code:?}"
        );
    }
}

/// If a failed command was applied or may have been, the exit code must say so. Otherwise a script
/// could retry and apply the command twice.
#[test]
fn the_commit_status_takes_precedence_in_the_exit_code() {
    for code in
        [ProblemCode::Internal, ProblemCode::NoLeader, ProblemCode::TimedOut, ProblemCode::Other]
    {
        let is_timeout = code == ProblemCode::TimedOut;
        for (applied, exit) in [
            (WasApplied::No, if is_timeout { Exit::Unavailable } else { code.status_codes().exit }),
            (WasApplied::Unknown, Exit::Unknown),
            (WasApplied::Yes, Exit::Applied),
        ] {
            let problem = Problem::new(code, "d", "h").with_applied(applied);
            assert_eq!(
                (problem.status_codes().status, problem.status_codes().exit),
                (code.status_codes().status, exit)
            );
        }
    }
    assert_eq!((Exit::Unknown.code(), Exit::Applied.code()), (7, 8));
}
