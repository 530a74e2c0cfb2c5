//! The Python and TypeScript output, under the type checkers and with the real clients.
//!
//! The programs in `usage` mark each line that must be an error. Both checkers fail if such a line
//! is none.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{MACHINES, definition, guide_block, here, repository};
use crate::support::dev::Dev;
use crate::support::run::{Run, quorate, write};

/// A directory with the code for all machines, and a node that has the machines.
struct Project {
    dev: Dev,
    dir: TempDir,
}

impl Project {
    fn new(extension: &str) -> Project {
        let dir = tempfile::tempdir().expect("a directory");
        let mut definitions = MACHINES.map(|name| PathBuf::from(definition(name))).to_vec();
        definitions.push(write(dir.path(), "ticket.toml", guide_block("toml")).into());
        let examples = fs::read_dir(repository("examples/machines")).expect("the examples exist");
        definitions.extend(examples.map(|entry| entry.expect("an entry").path()).filter(|path| {
            path.to_string_lossy().strip_suffix(".toml").is_some_and(|it| !it.ends_with(".test"))
        }));
        let dev = Dev::start(1, &dir.path().join("data"));
        for definition in &definitions {
            let file = dir
                .path()
                .join(definition.file_name().expect("it is a file"))
                .with_extension(extension);
            let definition = definition.to_string_lossy();
            let file = file.to_string_lossy();
            quorate(&["codegen", &definition, "--file", &file]).check(0, &[]);
        }
        // One command applies all definitions, because some refer to others.
        let mut apply = vec!["apply"];
        apply.extend(definitions.iter().map(|path| path.to_str().expect("the path is UTF-8")));
        dev.run(&apply).check(0, &[]);
        let usage = format!("usage.{extension}");
        fs::copy(here("usage").join(&usage), dir.path().join(usage)).expect("the program exists");
        Project { dev, dir }
    }

    /// The JSON of the contexts that the node returns for the least input, and for a rich one.
    fn real_contexts(&self) -> String {
        let rich = r#"{"string": "", "json": [1], "bool": true, "maybeJson": {}, "tier": "\"\\",
            "matrix": [[1]], "dates": {"a": "2030-01-31T09:00:00Z"}, "point": {"x": 1, "y": 2},
            "orders_value": null, "orders": {"a": {"lines": [{"sku": "", "size": null}]}}}"#;
        let contexts =
            [("least", r#"{"string": "", "json": null}"#), ("rich", rich)].map(|(id, input)| {
                let instance = format!("default/{id}");
                self.dev.run(&["create", &instance, "--context", input]).check(0, &[]);
                self.dev.run(&["get", &instance, "-o", "json"]).json()["context"].take()
            });
        serde_json::to_string(&contexts).expect("they are JSON")
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        write(self.dir.path(), name, text);
    }

    fn run(&self, program: &Path, arguments: &str) -> Run {
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).current_dir(&self.dir);
        command.env("QUORATE_ENDPOINTS", &self.dev.endpoints).env("QUORATE_TIMEOUT", "1m");
        let output = command.output();
        Run::of(
            &output.unwrap_or_else(|error| panic!("{command:?}: {error}; run .ci/install-tools")),
        )
    }
}

#[test]
#[ignore = "needs mypy and the Python client"]
fn python_passes_mypy_and_mistakes_do_not() {
    let project = Project::new("py");
    project.write("guide.py", guide_block("python"));
    let start = "from nasty import DefaultContext\ntrue, false, null = True, False, None";
    project.write(
        "real.py",
        format!("{start}\nreal: list[DefaultContext] = {}\n", project.real_contexts()),
    );

    let python = repository("target/clients/venv/bin/python");
    project.run(&python, "-m mypy --strict --python-version 3.10 .").check(0, &["out:Success"]);
    project.run(&python, "-W error usage.py").check(0, &["out:done"]);
    project.run(&python, "guide.py").check(0, &["out:low"]);
}

#[test]
#[ignore = "needs node, tsc and the TypeScript client"]
fn typescript_passes_tsc_and_mistakes_do_not() {
    let project = Project::new("ts");
    project.write("guide.ts", guide_block("typescript"));
    let start = r#"import type { DefaultContext } from "./nasty.js";"#;
    project.write(
        "real.ts",
        format!("{start}\nexport const real: DefaultContext[] = {};\n", project.real_contexts()),
    );
    project.write("package.json", r#"{"type": "module"}"#);
    project.write(
        "tsconfig.json",
        r#"{"compilerOptions": {"module": "nodenext", "target": "es2022", "types": ["node"]}}"#,
    );
    let client = repository("clients/typescript");
    let modules = project.dir.path().join("node_modules");
    fs::create_dir(&modules).unwrap();
    symlink(&client, modules.join("quorate")).unwrap();
    symlink(client.join("node_modules/@types"), modules.join("@types")).unwrap();

    let flags = "--strict --exactOptionalPropertyTypes --erasableSyntaxOnly --verbatimModuleSyntax";
    project.run(&client.join("node_modules/.bin/tsc"), flags).check(0, &[]);
    project.run("node".as_ref(), "usage.js").check(0, &["out:done"]);
    project.run("node".as_ref(), "guide.js").check(0, &["out:low"]);
}
