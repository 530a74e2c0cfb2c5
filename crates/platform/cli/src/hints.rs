//! Hints in terms of commands and flags. The server words its hints for HTTP clients, and adds a
//! [`HintCode`] to those that have a command-line equivalent.

use quorate_api::problem::HintCode;
use quorate_client::{AttemptErrorKind, ClientError};

pub(crate) const LIST_MACHINES: &str =
    "run `quorate machine list` to see all machines, or `quorate apply FILE` to add one";

/// Returns the hint for a failed call. `machine` is the machine that the command is about.
pub(crate) fn for_error(error: &ClientError, machine: Option<&str>) -> Option<String> {
    if let ClientError::NotAccepted { failures, .. } = error
        && let Some(first) = failures.first()
        && matches!(
            first.kind,
            AttemptErrorKind::ConnectionRefused
                | AttemptErrorKind::Unreachable(_)
                | AttemptErrorKind::Tls(_)
        )
    {
        return Some("is `quorate dev` or `quorate server` running? Set the address with --endpoint or QUORATE_ENDPOINTS".to_owned());
    }
    let code = error.problem().and_then(|problem| problem.hint_code);
    let own = code.and_then(|code| for_code(code, machine.unwrap_or("MACHINE")));
    own.or_else(|| error.hint().map(str::to_owned))
}

fn for_code(code: HintCode, machine: &str) -> Option<String> {
    Some(match code {
        HintCode::ClusterStatus => {
            "run `quorate cluster status` to see the members, or `quorate doctor` to diagnose problems"
                .to_owned()
        }
        HintCode::ListRoutes => "check that the server and this binary have the same version".to_owned(),
        HintCode::ListMachines => LIST_MACHINES.to_owned(),
        HintCode::ListInstances => format!("run `quorate list {machine}` to see its instances"),
        HintCode::ListStates => format!("run `quorate list {machine} --count` to see its states"),
        HintCode::OmitVersion => "omit --version to get the latest version".to_owned(),
        HintCode::HistoryFrom => "omit --from to start at the oldest retained revision".to_owned(),
        HintCode::StorageQuota => {
            "delete finished instances or unused machines, or raise the quota with `quorate storage set --quota`".to_owned()
        }
        HintCode::CheckCluster | HintCode::Other => return None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_api::problem::{Problem, ProblemCode};

    use super::*;

    #[test]
    fn only_the_code_decides_whether_a_hint_is_replaced() {
        let hint = |hint_code| {
            let problem = Problem {
                hint_code,
                ..Problem::new(ProblemCode::Refused, "", "see `GET /v1/machines`")
            };
            for_error(&problem.into(), Some("job")).unwrap()
        };
        assert_eq!(
            hint(Some(HintCode::ListInstances)),
            "run `quorate list job` to see its instances"
        );
        assert_eq!(hint(None), "see `GET /v1/machines`");
        assert_eq!(hint(Some(HintCode::Other)), "see `GET /v1/machines`");
    }
}
