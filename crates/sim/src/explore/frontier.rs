//! The states of one search level that wait to be expanded, encoded in chunks. Each chunk is freed after it is read, so two levels
//! need little more memory than the larger of them.

use std::collections::VecDeque;

/// A first-in, first-out queue of encoded states.
#[derive(Default)]
pub(super) struct Frontier {
    pieces: VecDeque<Vec<u8>>,
    /// The total number of states ever pushed to this queue.
    len: u64,
}

impl Frontier {
    /// Appends an encoded cluster state to the queue of states that wait to be explored.
    pub(super) fn push(&mut self, state: &[u8]) {
        match self.pieces.back_mut() {
            Some(piece) if piece.len() + state.len() <= PIECE_BYTES => piece.extend_from_slice(state),
            _ => {
                let mut piece = Vec::with_capacity(PIECE_BYTES.max(state.len()));
                piece.extend_from_slice(state);
                self.pieces.push_back(piece);
            }
        }
        self.len += 1;
    }

    /// Removes and returns the oldest chunk, which holds a sequence of complete encoded states.
    pub(super) fn take_piece(&mut self) -> Option<Vec<u8>> {
        self.pieces.pop_front()
    }

    /// The total number of states ever pushed to this queue, including states that were taken out again.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Whether `push` was never called on this queue.
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory that the queued states use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.pieces.len() * PIECE_BYTES
    }
}

const PIECE_BYTES: usize = 1 << 16;
