//! What the log tells an operator after a panic in `apply` or in background work (ADR 11).

use quorate::NodeError;

/// Returns the steps that get a cluster past the panic that has stopped this node, as several lines
/// of text, or `None` if the setting `node.skip` cannot help.
///
/// `skipped` is the present value of that setting. The advice repeats it, because a node that
/// restarts may apply those entries again.
pub fn panic_advice(cause: &NodeError, skipped: &[String]) -> Option<String> {
    let NodeError::Panicked { skip: Some(skip), .. } = cause else { return None };
    let index = skip.entry().index.0;
    let value = [skipped, &[skip.to_string()]].concat().join(",");
    let effect = match skip.work() {
        Some(machine) => format!(
            "This suspends {machine} and keeps its work. Once the bug is fixed, run `quorate machine resume {machine}`."
        ),
        None => {
            "This skips one command, and its caller is told that it was not applied.".to_owned()
        }
    };
    Some(format!(
        "to get past this panic:
1. Make sure that no node has ever applied entry {index}, or you could lose an acknowledged write.
   If the panic began with a new binary, go back to the old one instead.
   If `quorate cluster status` shows a node with APPLIED at {index} or more, leave the others as they are:
   give this node their `node.skip`, or else start it with an empty data directory.
2. Otherwise restart all nodes, including any that still run, with one of the lines below.
   {effect}
   In the environment (systemd, containers, `quorate dev`), or added to the usual flags:
     QUORATE_NODE__SKIP={value}
     quorate server --skip {value}"
    ))
}
