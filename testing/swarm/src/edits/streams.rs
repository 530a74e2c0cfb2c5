//! Edits streams.

use serde_json::json;

use super::Release;
use crate::definitions::extras::{STREAMS, TOKENS, retentions};
use crate::pick;

impl Release<'_> {
    pub(super) fn declare_stream(&mut self) -> Option<()> {
        let mut fields = json!({
            "value": { "type": "int", "default": 2, "max": pick(self.rng, &[2, 9, 9, 20]) },
            "text": { "type": "string", "default": "" },
        });
        if self.rng.chance(300) {
            fields["label"] = json!({ "type": "string", "optional": self.rng.chance(700) });
        }
        let streams = self.own().get_mut("streams")?;
        streams[TOKENS]["items"] = json!({ "type": "object", "fields": fields });
        Some(())
    }

    pub(super) fn remove_stream(&mut self) -> Option<()> {
        self.own().get_mut("streams")?.as_object_mut()?.remove(TOKENS).map(drop)
    }

    pub(super) fn change_retention(&mut self) -> Option<()> {
        let name = pick(self.rng, &STREAMS);
        let retention = pick(self.rng, &retentions());
        self.own().get_mut("streams")?.get_mut(name)?["retention"] = retention;
        Some(())
    }
}
