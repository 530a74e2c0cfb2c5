//! The children of an instance.

use quorate_api::access::Role;
use quorate_api::relations::{Abandoned, Abandonment, ChildList};
use quorate_machine::{Command, Reply};

use crate::error::{ApiError, Result};
use crate::service::request::read::page_len;
use crate::service::{Page, Read, RequestContext, Service};

impl Service {
    /// Lists the children and tasks that the invocations of an instance have started.
    pub(crate) async fn list_children(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        invocation: Option<u64>,
        page: Page,
    ) -> Result<Read<ChildList>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let cursors = self.cursors(("children", &machine, &id, invocation))?;
        let from = cursors.decode(page.cursor)?;
        let read = self.scan(context, move |view, _| {
            view.children(&machine, &id, invocation, limit, from.as_deref())
        });
        Ok(read.await?.map(|list| ChildList { cursor: cursors.encode(list.cursor), ..list }))
    }

    /// Detaches a child, which keeps running. Its parent treats it as failed.
    pub(crate) async fn abandon(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
    ) -> Result<Abandonment> {
        self.authorize_machine(context, Role::Operator, &machine)?;
        let command = Command::Abandon { machine: machine.clone(), id: id.clone() };
        match self.execute(context.write_options()?, command).await?.map(|it| it.reply) {
            Ok(Reply::Abandoned) => {
                let by = context.caller.as_ref().map(|caller| &*caller.name);
                tracing::warn!(target: "audit", machine, id, by, "a child was abandoned");
                Ok(Abandonment::Abandoned(Abandoned { machine, id }))
            }
            Ok(_) => Err(ApiError::unexpected_reply()),
            Err(rejection) => Ok(Abandonment::Rejected(rejection)),
        }
    }
}
