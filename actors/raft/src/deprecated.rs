//! Released functions that return their error as text. Each calls its typed successor.

use quorate_protocol::log::Testimony;

use crate::{
    config::Config,
    core::Peer,
    messages::{Record, VoterState},
};

impl Peer {
    /// Like [`Peer::from_records`], with the error as text.
    #[deprecated = "use `Peer::from_records`"]
    pub fn recover(config: Config, records: Vec<Record>) -> Result<Self, String> {
        Peer::from_records(config, records).map_err(|error| error.to_string())
    }
}

impl VoterState {
    /// Like [`Testimony::decode`], with the error as text.
    #[deprecated = "use `Testimony::decode`"]
    pub fn of(testimony: &Testimony) -> Result<VoterState, String> {
        testimony.decode().map_err(|error| error.to_string())
    }
}
