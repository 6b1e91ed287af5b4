//! A unit test of `src/window.rs`. The public interface shrinks only violations, where a wrong step goes unnoticed.

#[path = "../suite/random/mod.rs"]
mod random;

use random::{Rng, linearizable, small_mix};

/// A step is taken only if its result is a violation, so none may be taken here.
#[test]
fn no_shrinking_step_makes_a_violation_of_a_linearizable_history() {
    for seed in 0..10_000 {
        let rng = &mut Rng::new(seed);
        let mix = random::Mix { keys: 1, ..small_mix(rng) };
        let mut ops = linearizable(rng, mix).ops;
        ops.sort_by_key(|op| op.invoked);
        let window = super::find(&Vec::from_iter(&ops));
        assert!(window.ops == ops && window.told_by.is_none(), "seed {seed}\n{}", window.text());
    }
}
