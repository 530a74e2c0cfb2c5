//! "Did you mean": the most similar name, by edit distance.

/// Returns the candidate that is most similar to `word`, ignoring case; the first candidate wins a tie.
/// The edit distance must be at most a third of the word's length (rounded up), and at most 3.
pub fn did_you_mean<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word: Vec<char> = word.chars().flat_map(char::to_lowercase).take(MAX_WORD_CHARS + 1).collect();
    if word.is_empty() || word.len() > MAX_WORD_CHARS {
        return None;
    }
    let max_edits = (word.len().div_ceil(3)).min(MAX_EDITS);
    let mut best: Option<(usize, &str)> = None;
    for candidate in candidates {
        let letters = candidate.chars().flat_map(char::to_lowercase).take(ROW_LEN);
        let letters: Vec<char> = letters.collect();
        if letters.len().abs_diff(word.len()) > max_edits {
            continue;
        }
        let edits = distance(&word, &letters, max_edits);
        if edits <= max_edits && best.is_none_or(|(least, _)| edits < least) {
            best = Some((edits, candidate));
        }
    }
    best.map(|(_, candidate)| candidate)
}

/// Computes the edit distance of two words; an edit is an insertion, a deletion, a replacement or a swap of neighbours.
/// Their lengths must differ by at most `max_edits`. A result above `max_edits` only means "too different".
///
/// This runs in `apply`, so it must be fast. It fills only the cells of the distance table that are within `max_edits` of the diagonal, and stops
/// when all values in two consecutive rows exceed `max_edits`.
fn distance(a: &[char], b: &[char], max_edits: usize) -> usize {
    let many = max_edits + 1;
    let mut two_back = [many; ROW_LEN];
    let mut back: [usize; ROW_LEN] = std::array::from_fn(|column| column.min(many));
    let mut back_least = 0;
    for i in 1..=a.len() {
        let mut row = [many; ROW_LEN];
        row[0] = i.min(many);
        let mut row_least = row[0];
        for j in i.saturating_sub(max_edits).max(1)..=(i + max_edits).min(b.len()) {
            let (x, y) = (a[i - 1], b[j - 1]);
            let replace = back[j - 1] + usize::from(x != y);
            let mut least = replace.min(back[j] + 1).min(row[j - 1] + 1).min(many);
            if i > 1 && j > 1 && x == b[j - 2] && a[i - 2] == y {
                least = least.min(two_back[j - 2] + 1);
            }
            row[j] = least;
            row_least = row_least.min(least);
        }
        if row_least.min(back_least) > max_edits {
            return many;
        }
        (two_back, back, back_least) = (back, row, row_least);
    }
    back[b.len()]
}

/// The maximum length of a misspelt word, in characters. `did_you_mean` makes no suggestion for a longer word.
const MAX_WORD_CHARS: usize = 64;
const MAX_EDITS: usize = 3;
/// The length of a row of the edit distance table: one cell for each letter of the longest name that can be suggested, plus one.
const ROW_LEN: usize = MAX_WORD_CHARS + MAX_EDITS + 1;

#[cfg(test)]
mod tests {
    use super::did_you_mean;

    #[test]
    fn a_misspelt_name_is_found_and_another_word_is_not() {
        let names = ["Init", "Running", "Stopped", "target", "description"];
        for (word, expected) in [
            ("Runing", Some("Running")),
            ("running", Some("Running")),
            ("tagret", Some("target")),
            ("descripton", Some("description")),
            ("Int", Some("Init")),
            ("Paused", None),
            ("", None),
            ("x", None),
            ("Stoppde", Some("Stopped")),
            ("descirptoin", Some("description")),
            ("Rnuinng", Some("Running")),
        ] {
            assert_eq!(did_you_mean(word, names), expected, "{word:?}");
        }
    }
}
