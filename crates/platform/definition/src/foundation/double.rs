//! Finite floating-point numbers, and their text.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;

/// An IEEE 754 binary64 number that is neither NaN nor infinite. The two zeros are equal.
///
/// It is displayed as JSON, with the fewest digits that read back as the same number, and always
/// with a fraction or an exponent: `1.0`, `0.1`, `1e+16`.
#[derive(Copy, Clone, PartialEq, Debug)]
pub struct Double(f64);

impl Double {
    /// Returns `None` for NaN and the infinities.
    pub fn new(number: f64) -> Option<Double> {
        number.is_finite().then_some(Double(number))
    }

    /// Returns the number.
    pub fn get(self) -> f64 {
        self.0
    }

    /// Returns the integer with exactly this value, if there is one.
    pub fn to_exact_int(self) -> Option<i64> {
        self.truncate().filter(|_| self.0.fract() == 0.0)
    }

    /// Rounds towards zero. As in CEL, both ends of the range of `int` are out of range.
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
    pub(crate) fn truncate(self) -> Option<i64> {
        (self.0.abs() < -(i64::MIN as f64)).then_some(self.0 as i64)
    }

    /// The text of CEL's `string()`, which is that of Go's `%g`.
    pub(crate) fn to_cel_string(self) -> String {
        self.layout(-4..6, "", 2)
    }

    /// Writes the shortest digits, in positional notation if the exponent is in `positional`.
    ///
    /// The text is stored, so only the digits come from a library. `std` is not suitable: when two
    /// last digits are equally close, `std` picks the greater digit, whereas JavaScript and CEL
    /// pick the even digit.
    fn layout(self, positional: Range<i32>, no_fraction: &str, exponent_width: usize) -> String {
        let mut buffer = zmij::Buffer::new();
        let text = buffer.format_finite(self.0.abs());
        let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let sign = if self.0.is_sign_negative() { "-" } else { "" };
        let digits = all.trim_matches('0');
        if digits.is_empty() {
            return format!("{sign}0{no_fraction}");
        }
        let zeros = all.len() - all.trim_start_matches('0').len();
        let shift = i32::try_from(whole.len() as i64 - zeros as i64 - 1).expect("a short text");
        let exponent = exponent.parse::<i32>().expect("an exponent is an integer") + shift;
        let places = exponent.unsigned_abs() as usize;
        if !positional.contains(&exponent) {
            let (first, rest) = digits.split_at(1);
            let point = if rest.is_empty() { "" } else { "." };
            let direction = if exponent < 0 { '-' } else { '+' };
            format!("{sign}{first}{point}{rest}e{direction}{places:0exponent_width$}")
        } else if exponent < 0 {
            format!("{sign}0.{}{digits}", "0".repeat(places - 1))
        } else if digits.len() > places + 1 {
            format!("{sign}{}.{}", &digits[..=places], &digits[places + 1..])
        } else {
            format!("{sign}{digits}{}{no_fraction}", "0".repeat(places + 1 - digits.len()))
        }
    }
}

impl From<i64> for Double {
    /// Rounds to the nearest double.
    fn from(number: i64) -> Double {
        Double(number as f64)
    }
}

impl Eq for Double {}

impl PartialOrd for Double {
    fn partial_cmp(&self, other: &Double) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Double {
    fn cmp(&self, other: &Double) -> Ordering {
        // Adding zero turns -0 into 0.
        (self.0 + 0.0).total_cmp(&(other.0 + 0.0))
    }
}

impl fmt::Display for Double {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.layout(-6..16, ".0", 1))
    }
}
