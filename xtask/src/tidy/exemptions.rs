//! Files that may break a rule, each with its reason. Tidy also reports an unused exemption.

use crate::tidy::Finding;

/// An exception that allows one file to break one rule of `cargo xtask tidy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exemption {
    /// The short name of the rule that the file may break.
    pub rule: &'static str,
    /// The path of the file that is exempt from the lint rule, relative to the workspace root.
    pub path: &'static str,
    /// Why the file is exempt from the lint rule.
    pub reason: &'static str,
}

/// All cases in which a file of this repository may break a rule of `cargo xtask tidy`.
pub const EXEMPTIONS: &[Exemption] = &[
    Exemption {
        rule: "foreign",
        path: "xtask/tests/it/planted.rs",
        reason: "it plants such paths to see them found",
    },
    Exemption {
        rule: "pure",
        path: "crates/sim/src/main.rs",
        reason: "it stops after the minutes that it was given and dates a failing run; no run sees these clocks",
    },
    Exemption {
        rule: "macro",
        path: "crates/replica/src/wire.rs",
        reason: "one table gives the encoder and the decoder of a type (ADR 35)",
    },
];

/// Removes the findings that an exemption covers, and adds a finding for each unused exemption.
pub(crate) fn apply(findings: &[Finding], exemptions: &[Exemption]) -> Vec<Finding> {
    let covers = |exemption: &Exemption, finding: &Finding| {
        exemption.rule == finding.rule && exemption.path == finding.path
    };
    let unused =
        exemptions.iter().filter(|exemption| !findings.iter().any(|finding| covers(exemption, finding)));
    let unused = unused.map(|exemption| {
        let message = format!(
            "the exemption from \"{}\" ({}) is not needed: remove it from xtask/src/tidy/exemptions.rs",
            exemption.rule, exemption.reason
        );
        Finding::new(exemption.path, 0, "exemption", message)
    });
    let mut left: Vec<Finding> = unused.collect();
    left.extend(
        findings
            .iter()
            .filter(|finding| !exemptions.iter().any(|exemption| covers(exemption, finding)))
            .cloned(),
    );
    left.sort();
    left
}
