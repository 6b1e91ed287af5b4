//! Checks that a node with values on disk has memory for what cannot leave it.

use super::finding::Finding;
use crate::output::thousands;

const ABOUT: &str = "values on disk";

/// What a node's INFO says about its cold values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ColdFacts {
    bytes: u64,
    resident_bytes: u64,
    resident_bytes_max: u64,
    hits: u64,
    misses: u64,
}

impl ColdFacts {
    /// Returns `None` if the node keeps all values in memory. `figure` looks up a field of INFO.
    pub(super) fn of(figure: impl Fn(&str) -> Option<u64>) -> Option<ColdFacts> {
        Some(ColdFacts {
            bytes: figure("cold_bytes:")?,
            resident_bytes: figure("cold_resident_bytes:")?,
            resident_bytes_max: figure("cold_resident_bytes_max:")?,
            hits: figure("cold_cache_hits:")?,
            misses: figure("cold_cache_misses:")?,
        })
    }

    pub(super) fn judge(self, node: u32) -> Finding {
        let [cold, resident, most] =
            [self.bytes, self.resident_bytes, self.resident_bytes_max].map(thousands);
        let mut text =
            format!("n{node} has {cold} bytes on disk, and {resident} of {most} in memory");
        if let Some(percent) = (100 * self.hits).checked_div(self.hits + self.misses) {
            text += &format!("; its cache served {percent} % of the reads of cold values");
        }
        match self.resident_bytes <= self.resident_bytes_max {
            true => Finding::well(ABOUT, text),
            false => Finding::look(
                ABOUT,
                text,
                "keys and small values stay in memory: give the node more, or add nodes",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn doctor_warns_when_keys_outgrow_their_part_of_the_memory() {
        let fits = ColdFacts {
            bytes: 9000,
            resident_bytes: 500,
            resident_bytes_max: 500,
            hits: 3,
            misses: 1,
        };
        let finding = fits.judge(2);
        assert!(finding.state == State::Well && finding.text.contains("75 %"), "{finding:?}");
        let outgrown = ColdFacts { resident_bytes: 501, hits: 0, misses: 0, ..fits };
        assert_eq!(outgrown.judge(2).state, State::Look);
    }
}
