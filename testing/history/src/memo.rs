//! A deterministic, insert-only set of 128-bit numbers, with open addressing and no hasher.

/// Initial number of slots. Most keys need no entry at all.
const SLOTS_MIN: usize = 16;

/// The set. Its numbers must be well distributed. 0 marks an empty slot and is never inserted.
#[derive(Debug, Default)]
pub(crate) struct Memo {
    slots: Vec<u128>,
    len: usize,
}

impl Memo {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, number: u128) -> bool {
        !self.slots.is_empty() && self.slots[self.place(number)] == number
    }

    pub(crate) fn insert(&mut self, number: u128) {
        if self.len * 4 >= self.slots.len() * 3 {
            self.grow();
        }
        let place = self.place(number);
        if self.slots[place] != number {
            self.slots[place] = number;
            self.len += 1;
        }
    }

    /// The slot that holds `number`, or the empty slot for it.
    fn place(&self, number: u128) -> usize {
        let mask = self.slots.len() - 1;
        let mut place = number as usize & mask;
        while self.slots[place] != 0 && self.slots[place] != number {
            place = (place + 1) & mask;
        }
        place
    }

    fn grow(&mut self) {
        let slots = (self.slots.len() * 2).max(SLOTS_MIN);
        let old = std::mem::replace(&mut self.slots, vec![0; slots]);
        for number in old.into_iter().filter(|number| *number != 0) {
            let place = self.place(number);
            self.slots[place] = number;
        }
    }
}
