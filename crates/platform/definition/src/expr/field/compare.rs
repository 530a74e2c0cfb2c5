//! Compares two declarations: is every value of one valid for the other?
//!
//! This mirrors `conform`, which checks a single value. Only the limits on the total size and depth
//! of a value are not considered.

use std::collections::BTreeSet;

use crate::expr::field::{Field, FieldErrorKind, MAX_ITEMS, position};
use crate::expr::{Data, Type};
use crate::foundation::hash::Hash;
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::foundation::quote::quoted;

/// The step of a [`FieldPath`] that stands for every item of a list or a map.
pub(crate) const ITEMS: &str = "[]";
/// The cost of recording and describing a mismatch. It also bounds their memory.
pub(crate) const MISMATCH_COST: usize = 200;

/// The names that lead from a table of fields to a nested one.
pub(crate) type FieldPath = Vec<String>;

/// How the values that are given can violate their declaration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Mismatch {
    Unknown,
    Missing,
    WrongType {
        expected: String,
        found: String,
    },
    /// A value that the writer spells out violates a constraint.
    Invalid {
        value: String,
        constraint: FieldErrorKind,
    },
    MayBeUnset,
    /// `bounds` identifies the constraints of both sides, so that a change to them can be noticed.
    MayViolate {
        constraint: FieldErrorKind,
        bounds: Hash,
    },
}

/// Which side of a comparison has its defaults filled in.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    /// A stored value is validated, as when one instance passes it to another.
    StoredToChecked,
    /// A stored value is read as it is, as the input of a task is by a worker.
    StoredToRead,
    /// Whatever passes one validation, including `null`, meets another.
    AdmittedToChecked,
}

/// Collects mismatches. It is incomplete once its meter is exhausted.
pub(crate) struct Comparison<'a> {
    flow: Flow,
    pub(crate) meter: &'a Meter,
    path: FieldPath,
    pub(crate) mismatches: Vec<(FieldPath, Mismatch)>,
    /// If this is set, it collects the fields that are both given and declared.
    pub(crate) matches: Option<BTreeSet<FieldPath>>,
}

impl Field {
    /// Whether this field admits every value that `other` admits, at any depth and with all
    /// constraints, and may be omitted if `other` may.
    pub fn accepts_all(&self, other: &Field) -> bool {
        // The size of a declaration is limited, and so is this work.
        let meter = Meter::new(usize::MAX);
        let mut comparison = Comparison::new(Flow::AdmittedToChecked, &meter);
        comparison.field(other, self);
        comparison.mismatches.is_empty()
    }

    fn has_default(&self) -> bool {
        self.default.is_some() || self.computed_default.is_some()
    }
}

impl<'a> Comparison<'a> {
    pub(crate) fn new(flow: Flow, meter: &'a Meter) -> Comparison<'a> {
        Comparison { flow, meter, path: Vec::new(), mismatches: Vec::new(), matches: None }
    }

    pub(crate) fn report(&mut self, mismatch: Mismatch) {
        self.meter.charge(MISMATCH_COST);
        self.mismatches.push((self.path.clone(), mismatch));
    }

    /// Runs `compare` for the part `name` of the current value.
    pub(crate) fn within(&mut self, name: &str, compare: impl FnOnce(&mut Self)) {
        self.meter.charge(2 * FIELD_COST);
        if !self.meter.is_exhausted() {
            self.path.push(name.to_owned());
            compare(self);
            self.path.pop();
        }
    }

    pub(crate) fn requires(&self, declared: &Field) -> bool {
        match self.flow {
            Flow::StoredToRead => !declared.is_optional(),
            Flow::StoredToChecked | Flow::AdmittedToChecked => !declared.has_default(),
        }
    }

    /// Matches the `given` members with the `declared` ones by name, and compares each pair.
    pub(crate) fn members<'n, T>(
        &mut self,
        given: impl Iterator<Item = (&'n str, T)>,
        declared: &[Field],
        mut compare: impl FnMut(&mut Self, T, &Field),
    ) {
        self.meter.charge(declared.len());
        let mut is_given = vec![false; declared.len()];
        for (name, value) in given {
            self.within(name, |this| match position(declared, name) {
                Some(index) => {
                    is_given[index] = true;
                    if let Some(matches) = &mut this.matches {
                        this.meter.charge(FIELD_COST * this.path.len());
                        matches.insert(this.path.clone());
                    }
                    compare(this, value, &declared[index]);
                }
                None => this.report(Mismatch::Unknown),
            });
        }
        for (field, is_given) in declared.iter().zip(is_given) {
            if !is_given && self.requires(field) {
                self.within(&field.name, |this| this.report(Mismatch::Missing));
            }
        }
    }

    pub(crate) fn fields(&mut self, given: &[Field], declared: &[Field]) {
        self.members(given.iter().map(|it| (it.name.as_str(), it)), declared, Self::field);
    }

    fn field(&mut self, given: &Field, declared: &Field) {
        let lacks_value = match self.flow {
            Flow::AdmittedToChecked if given.is_optional() => !declared.is_optional(),
            Flow::AdmittedToChecked => given.has_default() && self.requires(declared),
            Flow::StoredToChecked | Flow::StoredToRead => {
                given.is_optional() && self.requires(declared)
            }
        };
        if lacks_value {
            self.report(Mismatch::MayBeUnset);
        }
        self.value(given, declared);
    }

    /// Compares the values that `given` has when it is set.
    pub(crate) fn value(&mut self, given: &Field, declared: &Field) {
        match (&given.kind, &declared.kind) {
            (Type::Never | Type::Null, _) | (_, Type::Json) => {}
            (Type::Object(_), Type::Object(_)) => self.fields(&given.parts, &declared.parts),
            (Type::Object(_), Type::Map(_)) => {
                self.count(Some(given.parts.len() as i64), declared);
                let compare =
                    if self.flow == Flow::AdmittedToChecked { Self::field } else { Self::value };
                for member in given.members() {
                    self.within(ITEMS, |this| compare(this, member, &declared.parts[0]));
                }
            }
            (Type::List(_), Type::List(_)) | (Type::Map(_), Type::Map(_)) => {
                self.count(given.max_length, declared);
                self.within(ITEMS, |this| this.field(&given.parts[0], &declared.parts[0]));
            }
            (Type::String, Type::String) => self.string(given, declared),
            (found, expected) if expected.accepts(found) => self.range(given, declared),
            (found, expected) => {
                self.report(Mismatch::WrongType { expected: expected.name(), found: found.name() });
            }
        }
    }

    /// Compares the length of a list or a map that has at most `given` items, if that is known.
    pub(crate) fn count(&mut self, given: Option<i64>, declared: &Field) {
        let given = given.unwrap_or(MAX_ITEMS as i64);
        if let Some(max) = declared.max_length.filter(|max| given > *max) {
            self.doubt(FieldErrorKind::TooManyItems(max), &given.to_string());
        }
    }

    /// Checks a scalar that has the declared type.
    pub(crate) fn constant(&mut self, value: &Data, declared: &Field) {
        self.meter.charge(FIELD_COST);
        if let Err(error) = declared.accept(value.clone(), self.meter) {
            let value =
                if let Data::String(text) = value { quoted(text) } else { value.to_string() };
            self.report(Mismatch::Invalid { value, constraint: error.kind });
        }
    }

    fn string(&mut self, given: &Field, declared: &Field) {
        if !given.values.is_empty() {
            for value in given.values() {
                self.constant(&Data::String(value.as_str().into()), declared);
            }
        } else if !declared.values.is_empty() {
            let constraint = FieldErrorKind::NotListed(declared.listed_values());
            self.doubt(constraint, &declared.values.join("\n"));
        } else if let Some(max) = declared.max_length {
            let given = given.max_length.unwrap_or(i64::MAX);
            if given > max {
                self.doubt(FieldErrorKind::TooLong(max), &given.to_string());
            }
        }
    }

    fn range(&mut self, given: &Field, declared: &Field) {
        let convert = |bound: &Data| match (bound, &declared.kind) {
            (Data::Int(number), Type::Double) => Data::Double((*number).into()),
            _ => bound.clone(),
        };
        let text = |bound: &Data| bound.to_string().replace('"', "");
        if let Some(min) = &declared.min
            && given.min.as_ref().is_none_or(|given| convert(given) < *min)
        {
            let given = given.min.as_ref().map(text).unwrap_or_default();
            self.doubt(FieldErrorKind::TooSmall(text(min)), &given);
        }
        if let Some(max) = &declared.max
            && given.max.as_ref().is_none_or(|given| convert(given) > *max)
        {
            let given = given.max.as_ref().map(text).unwrap_or_default();
            self.doubt(FieldErrorKind::TooLarge(text(max)), &given);
        }
    }

    fn doubt(&mut self, constraint: FieldErrorKind, bounds: &str) {
        self.meter.charge(bounds.len() / 8);
        self.report(Mismatch::MayViolate { constraint, bounds: Hash::of(&[bounds.as_bytes()]) });
    }
}
