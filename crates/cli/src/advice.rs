//! Translates the hints of a server for the command line: HTTP routes become commands, and parameters become flags.

/// Rewrites a hint from the server for CLI users: each HTTP route in backquotes becomes the equivalent `quorate` command.
pub(crate) fn for_command_line(hint: &str) -> String {
    let parts = hint.split('`').enumerate().map(|(place, part)| match command_of(part) {
        Some(command) if place % 2 == 1 => command,
        Some(_) | None => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Translates an HTTP route into the equivalent `quorate` command, or a query parameter into the equivalent flag. For example, `GET /v1/machines`
/// becomes `quorate machine list`.
fn command_of(route: &str) -> Option<String> {
    if route == "version" {
        return Some("--version".to_owned());
    }
    if let Some(revision) = route.strip_prefix("from=") {
        return Some(format!("--from {revision}"));
    }
    let path = route.strip_prefix("GET /")?;
    let parts = path.split('/').collect::<Vec<_>>();
    Some(match parts.as_slice() {
        [""] => "quorate --help".to_owned(),
        ["v1", "cluster"] => "quorate cluster status".to_owned(),
        ["v1", "machines"] => "quorate machine list".to_owned(),
        ["v1", "machines", machine] => format!("quorate machine show {machine}"),
        ["v1", "machines", machine, "instances"] => format!("quorate list {machine}"),
        ["v1", "machines", machine, "count"] => format!("quorate count {machine}"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::for_command_line;

    /// Regression test: the hints of the command line named HTTP routes (Q21).
    #[test]
    fn routes_become_commands_and_other_text_stays() {
        let table = [
            (
                "try again; `GET /v1/cluster` shows which nodes are reached",
                "try again; `quorate cluster status` shows which nodes are reached",
            ),
            ("`GET /v1/machines/job/instances` lists all", "`quorate list job` lists all"),
            ("`GET /v1/machines/job/count` names all states", "`quorate count job` names all states"),
            (
                "`GET /v1/machines` lists all; `GET /` too",
                "`quorate machine list` lists all; `quorate --help` too",
            ),
            ("leave `version` out, begin at `from=7`", "leave `--version` out, begin at `--from 7`"),
            ("GET / and `--help` stay, `also this", "GET / and `--help` stay, `also this"),
        ];
        for (hint, told) in table {
            assert_eq!(for_command_line(hint), told);
        }
    }
}
