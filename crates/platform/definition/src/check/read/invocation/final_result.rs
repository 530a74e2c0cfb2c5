//! Reads the `output` and the `error` of final states.

use std::sync::Arc;

use crate::check::draft::DraftState;
use crate::check::read::data::expressions::Environment;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{ErrorTable, check_keys};
use crate::expr::Type;
use crate::foundation::names::check_name;
use crate::model::chart::DeclaredError;
use crate::model::invocation::FinalResult;
use crate::syntax::members::{find, string};
use crate::syntax::tree::Member;
use crate::syntax::wording::join;

impl Reader<'_, '_> {
    /// Reads the `output` or the `error` of a state.
    pub(crate) fn final_result(
        &mut self,
        members: &[Member],
        state: &DraftState,
    ) -> Option<FinalResult> {
        let error = find(members, "error");
        let found = error.or_else(|| find(members, "output"))?;
        let path = join(&state.key_path, &found.key);
        if !state.is_final || state.name.contains('.') {
            let message = format!("only a final state at the top level can have `{}`", found.key);
            let hint = "it is what the parent of the instance gets when that ends".to_owned();
            self.report.error(found.key_span, &path, message, Some(hint));
            return None;
        }
        let env = Environment::new(self.context);
        if error.is_none() {
            let output = self.expressions(found, &state.key_path, env);
            return (!output.is_empty()).then_some(FinalResult::Output(output));
        }
        if let Some(output) = find(members, "output") {
            let message = "a final state has either `output` or `error`";
            self.report.error(output.key_span, &join(&state.key_path, "output"), message, None);
        }
        self.error(found, &path, env).map(FinalResult::Error)
    }

    /// Reads the `error` of a final state or of a transition.
    pub(crate) fn error(
        &mut self,
        found: &Member,
        path: &str,
        env: Environment<'_>,
    ) -> Option<DeclaredError> {
        let Some(parts) = found.item.value.members() else {
            return Some(DeclaredError { code: self.error_code(found, path)?, message: None });
        };
        check_keys(parts, path, &ErrorTable::KEYS, self.report);
        let message = find(parts, "message")
            .and_then(|it| self.expression(&it.item, &join(path, "message"), &[Type::String], env));
        let Some(code) = find(parts, "code") else {
            self.report.error(
                found.key_span,
                path,
                "missing key `code`",
                Some(ErrorTable::KEYS.hint()),
            );
            return None;
        };
        Some(DeclaredError { code: self.error_code(code, &join(path, "code"))?, message })
    }

    fn error_code(&mut self, found: &Member, path: &str) -> Option<Arc<str>> {
        let code = string(&found.item, path, self.report)?;
        if let Err(error) = check_name(code) {
            let hint = "programs compare this code, such as \"out_of_stock\"".to_owned();
            self.report.error(found.item.span, path, error.to_string(), Some(hint));
            return None;
        }
        Some(code.into())
    }
}
