//! Salvages a damaged batch (Protocol-Aware Recovery, FAST 2018). The start record and the footer hold the same
//! fields, so either of them tells where the batch ends. The footer also holds the ids of the entries, term and vote.
//! Data that neither of them holds is reported as lost, never guessed.

use quorate_raft::types::EntryId;

use crate::format::batch::{BATCH_HEAD_LEN, BatchHead, Footer, Run};
use crate::format::record::{self, FoundRecord, HEAD_LEN, RecordKind, SECTOR, is_zero};
use crate::recovery::scan::{Batch, BrokenBatch, Case, Item, SegmentBytes};

impl SegmentBytes<'_> {
    /// Returns the readable part of the damaged batch at offset `at`. `None` if the end of the batch or the ids of its entries cannot be determined.
    pub(crate) fn salvage(&self, at: usize, broken: &BrokenBatch) -> Option<Batch> {
        assert!(at.is_multiple_of(SECTOR), "a batch begins with a sector");
        let mut batch = match broken.case {
            Case::NoStart | Case::StartBroken => {
                let (footer_at, footer) = self.footer_of(at)?;
                self.by_footer(at, footer_at, footer)?
            }
            Case::RecordsLost | Case::RecordsBroken => {
                let head = self.head_at(at)?;
                let footer_at = footer_place(at, head)?;
                self.by_footer(at, footer_at, self.footer_at(footer_at)?)?
            }
            Case::NoFooter | Case::FooterBroken => self.by_start(at, self.head_at(at)?)?,
        };
        batch.flaws.retain(|(place, _)| *place != broken.at);
        batch.flaws.insert(0, (broken.at, broken.what.clone()));
        Some(batch)
    }

    fn head_at(&self, at: usize) -> Option<BatchHead> {
        self.batch_head_at(at, at).filter(|(kind, _)| *kind == RecordKind::Start).map(|(_, head)| head)
    }

    /// Searches for the footer of the batch at `at`, whose start record is lost. `None` unless the next footer in the segment belongs to that batch.
    fn footer_of(&self, at: usize) -> Option<(usize, Footer)> {
        let mut footer_at = at + SECTOR;
        while footer_at < self.bytes.len() {
            if let Some(footer) = self.footer_at(footer_at) {
                let own = footer.start == at as u64 && footer_place(at, footer.head) == Some(footer_at);
                return own.then_some((footer_at, footer));
            }
            footer_at += SECTOR;
        }
        None
    }

    /// Salvages a batch whose footer is lost, with the help of its start record. `None` unless all records are intact.
    fn by_start(&self, at: usize, head: BatchHead) -> Option<Batch> {
        let footer_at = footer_place(at, head)?;
        let (mut items, runs) = self.walk(at, at + head.records_len as usize, head).ok()?;
        items.push(Item::Gap);
        let end = footer_at + SECTOR;
        (end <= self.bytes.len()).then_some(Batch {
            head,
            runs,
            hard_state: None,
            items,
            end,
            flaws: Vec::new(),
        })
    }

    /// Salvages a batch with the help of its intact footer, which lists the entries. Keeps every record that can be read.
    fn by_footer(&self, at: usize, footer_at: usize, footer: Footer) -> Option<Batch> {
        let mut walk = Walk {
            segment: self,
            records_end: at + footer.head.records_len as usize,
            ids: ids_of(&footer.runs, footer.head)?,
            next: 0,
            items: Vec::new(),
            flaws: Vec::new(),
            looked_bytes: 0,
        };
        if self.head_at(at).is_none() {
            walk.items.push(Item::Gap);
        }
        walk.run(at + HEAD_LEN + BATCH_HEAD_LEN);
        let Walk { mut items, mut flaws, records_end, .. } = walk;
        if !is_zero(self.bytes.get(records_end..footer_at)?) {
            flaws.push((records_end, "the bytes between the records and the footer are not zero".to_owned()));
        }
        items.push(Item::Gap);
        let (head, hard_state) = (footer.head, Some(footer.hard_state));
        Some(Batch { head, runs: footer.runs, hard_state, items, end: footer_at + SECTOR, flaws })
    }
}

/// Reads the records of a damaged batch.
struct Walk<'a, 'b> {
    segment: &'a SegmentBytes<'b>,
    records_end: usize,
    /// The ids of the entries in the batch, according to the batch's footer.
    ids: Vec<EntryId>,
    /// The position in `ids` of the next entry.
    next: usize,
    items: Vec<Item>,
    flaws: Vec<(usize, String)>,
    /// The number of bytes whose checksum was computed, to bound the cost of a search through damaged bytes.
    looked_bytes: usize,
}

impl Walk<'_, '_> {
    fn run(&mut self, from: usize) {
        let (mut place, mut whole) = (from, true);
        while place < self.records_end {
            if (whole || self.may_look(place))
                && let Some(next) = self.take(place)
            {
                (place, whole) = (next, true);
                continue;
            }
            if whole {
                self.flaws.push((place, "a record that the footer names is damaged".to_owned()));
                self.items.push(Item::Gap);
            }
            (place, whole) = (place + record::ALIGN, false);
        }
        self.lose_up_to(self.ids.len());
    }

    /// Whether to try to decode a record at offset `place`: the bytes look like a record header, and the search is still within its cost limit.
    fn may_look(&self, place: usize) -> bool {
        let bytes = &self.segment.bytes[place..self.records_end];
        let max_looks = MAX_LOOKS * (self.segment.bytes.len() + SECTOR);
        self.looked_bytes < max_looks && record::may_begin(bytes, self.segment.group)
    }

    /// Adds the record at offset `place` to the salvaged batch, if the record is intact and belongs to the batch. Returns the
    /// offset of the next record.
    fn take(&mut self, place: usize) -> Option<usize> {
        let body = &self.segment.bytes[..self.records_end];
        let len = u32::from_le_bytes(body.get(place + 4..place + 8)?.try_into().ok()?) as usize;
        if place + len <= self.records_end {
            self.looked_bytes += len;
        }
        let FoundRecord::Record(record) = record::look(body, place, self.segment.seed, 0) else {
            return None;
        };
        let kind = record.head.kind;
        if record.head.group != self.segment.group {
            return None;
        }
        if kind.is_entry() {
            let id = EntryId::new(record.head.term, record.head.index);
            let ahead = self.ids[self.next..].iter().position(|named| *named == id)?;
            self.lose_up_to(self.next + ahead);
            self.next += 1;
        } else if kind != RecordKind::HardState && !kind.is_repair() {
            return None;
        }
        let next = record.next;
        self.items.push(Item::Record(place, record));
        Some(next)
    }

    /// Marks the entries `ids[next..place]` as lost.
    fn lose_up_to(&mut self, place: usize) {
        self.items.extend(self.ids[self.next..place].iter().map(|id| Item::Lost(*id)));
        self.next = place;
    }
}

/// The offset of the footer of a batch.
fn footer_place(at: usize, head: BatchHead) -> Option<usize> {
    at.checked_add((head.records_len as usize).next_multiple_of(SECTOR))
}

/// Expands `runs` into single entry ids; `None` if there are more ids than the batch has space for.
fn ids_of(runs: &[Run], head: BatchHead) -> Option<Vec<EntryId>> {
    let count = runs.iter().try_fold(0_u64, |count, run| count.checked_add(run.len))?;
    let fits = count < u64::from(head.records) && count * HEAD_LEN as u64 <= u64::from(head.records_len);
    let of = |run: &Run| {
        let EntryId { term, index } = run.first;
        (0..run.len).map(move |ahead| EntryId { term, index: index.plus(ahead) })
    };
    let in_range = runs.iter().all(|run| run.first.index.0.checked_add(run.len).is_some());
    (fits && in_range).then(|| runs.iter().flat_map(of).collect())
}

/// Limits the search for intact records in a damaged batch: the number of bytes to checksum, as a multiple of the segment size.
/// Without a limit, data that looks like many record headers would make the search very slow.
const MAX_LOOKS: usize = 8;
