//! The placement actor.

use quorate_protocol::Out;
use quorate_runtime::{PlainActor, PlainCore};

use crate::core::Placer;

/// The actor that runs a [`Placer`]. `W` performs its messages on the node.
pub type PlacementActor<W> = PlainActor<Placer, W>;

impl PlainCore for Placer {
    fn start(&mut self, out: &mut Out<Self>) {
        Placer::start(self, out);
    }
}
