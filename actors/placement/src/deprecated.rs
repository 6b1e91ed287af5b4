//! Released names that have successors.

use crate::core::Placer;

impl Placer {
    /// Whether the node has recorded that the store places its groups.
    #[deprecated(note = "use `sharding().is_placed()`")]
    pub fn is_divided(&self) -> bool {
        self.sharding().is_placed()
    }
}
