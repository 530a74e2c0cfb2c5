//! Checks the versions of a declared machine: once the definition of a version is acknowledged, new
//! instances must use that version or a newer one.

use quorate_machine::{Command, DefineOutcome, Format, Reply, parse};

use quorate_sim::check::Violation;

/// The check that new instances of the declared machine `versioned` never use an outdated version
/// of its definition.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The newest version of the machine `versioned` whose definition was acknowledged to a client.
    newest: u64,
}

impl Versions {
    /// The newest version of the machine `versioned` whose definition was acknowledged to a client;
    /// 0 if there is none.
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// Checks the reply to a client's command. `floor` is the newest acknowledged version of the
    /// machine when the request began.
    ///
    /// # Errors
    /// When an instance was created in a version below `floor`, or a valid definition was refused.
    pub(super) fn on_reply(&mut self, floor: u64, reply: &Reply) -> Result<(), Violation> {
        if let Reply::Defined(defined) = reply {
            let outcome = &defined.outcome;
            if matches!(outcome, DefineOutcome::New | DefineOutcome::Unchanged) {
                self.newest = self.newest.max(defined.version);
            } else if !matches!(outcome, DefineOutcome::NotNewer { latest } if *latest > defined.version)
            {
                let what = format!("version {} was rejected with {outcome:?}", defined.version);
                return Err(Violation::safety("a valid definition is accepted", what));
            }
        }
        if let Reply::Created(created) = reply
            && created.machine == VERSIONED
            && created.version < floor
        {
            let what = format!(
                "{} began in version {}, after {floor} was defined",
                created.id, created.version
            );
            return Err(Violation::safety(
                "an instance starts in the newest version of its machine",
                what,
            ));
        }
        Ok(())
    }
}

/// Builds the command that defines `version` of the machine `versioned`. Its instances reach their
/// final state by timeouts alone.
pub(super) fn define(version: u64) -> Command {
    let text = format!(
        r#"
        format = 1
        machine = "{VERSIONED}"
        version = {version}
        initial = "New"
        context.tries = {{ type = "int", default = 0 }}
        [states.New]
        timeout = "200ms"
        onTimeout = {{ target = "Tried", assign.tries = "ctx.tries + 1" }}
        [states.Tried]
        timeout = "ctx.tries * 700"
        onTimeout = [{{ target = "New", guard = "ctx.tries < 3" }}, "Done"]
        [states.Done]
        type = "final"
        "#
    );
    let definition = parse(&text, Format::Toml).definition.expect("the definition is valid");
    Command::Define {
        canonical_json: definition.canonical_json().to_owned(),
        hash: definition.hash(),
    }
}

/// The name of the declared machine of which clients define many versions.
pub(super) const VERSIONED: &str = "versioned";
