//! Whether an invocation can read the items and the outputs that an older version has stored.

use crate::expr::Type;
use crate::expr::field::Field;
use crate::expr::reads::Reads;
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::model::invocation::Invocation;

impl Invocation {
    /// Returns the path of a part of `item` that `onDone` reads, and that the items of `earlier` may not
    /// have in that form.
    pub fn unreadable_collected_item(&self, earlier: &Invocation, meter: &Meter) -> Option<String> {
        let index = Field::new("item", Type::Int);
        let stored = earlier.item_field().unwrap_or(&index);
        unreadable([self.collected("item")], self.item_field()?, stored, meter)
    }

    /// Likewise for the outputs that `onDone` gets, of which `earlier` has accepted some.
    pub fn unreadable_output(&self, earlier: &Invocation, meter: &Meter) -> Option<String> {
        if self.for_each.is_none() {
            // The event has the whole output, even if no expression reads it.
            let path = incompatibility(&self.output, Some(&earlier.output), meter)?;
            return Some(format!("{}{path}", self.output.name));
        }
        let reads = [self.done_reads.member("outputs").map(Reads::items), self.collected("output")];
        unreadable(reads, &self.output, &earlier.output, meter)
    }

    /// Likewise for the `event.input` of a spawn, which `earlier` has kept only if it reads it too.
    pub fn unreadable_input(&self, earlier: &Invocation, meter: &Meter) -> Option<String> {
        let path = incompatibility(self.input_field()?, earlier.input_field(), meter)?;
        Some(format!("input{path}"))
    }

    /// What `onDone` reads of one member of the entries of `event.outcomes`.
    fn collected(&self, member: &str) -> Option<&Reads> {
        self.done_reads.member("outcomes")?.items().member(member)
    }
}

fn unreadable<const N: usize>(
    reads: [Option<&Reads>; N],
    declared: &Field,
    stored: &Field,
    meter: &Meter,
) -> Option<String> {
    let mut read = reads.into_iter().flatten().map(|reads| reads.narrow(declared, meter));
    read.find_map(|field| incompatibility(&field, Some(stored), meter))
        .map(|path| format!("{}{path}", declared.name))
}

/// Finds a part at which [`Field::restore`] may fail for a value of `stored`, and returns its path
/// below `reader`.
fn incompatibility(reader: &Field, stored: Option<&Field>, meter: &Meter) -> Option<String> {
    meter.charge(FIELD_COST);
    if stored.is_none_or(Field::is_optional) && !reader.is_optional() {
        return Some(String::new());
    }
    let stored = stored?;
    match (&reader.kind, &stored.kind) {
        (Type::Object(_), Type::Object(_)) => reader.members().iter().find_map(|member| {
            let path = incompatibility(member, stored.member(&member.name), meter)?;
            Some(format!(".{}{path}", member.name))
        }),
        (Type::List(_), Type::List(_)) | (Type::Map(_), Type::Map(_))
            if reader.max_length == stored.max_length =>
        {
            incompatibility(reader.item()?, stored.item(), meter)
        }
        _ => (!reader.accepts_all(stored)).then(String::new),
    }
}
