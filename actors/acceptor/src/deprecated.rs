//! Released functions that return their error as text. Each calls its typed successor.

use quorate_protocol::log::Testimony;

use crate::messages::VoterState;

impl VoterState {
    /// Like [`Testimony::decode`], with the error as text.
    #[deprecated = "use `Testimony::decode`"]
    pub fn of(testimony: &Testimony) -> Result<VoterState, String> {
        testimony.decode().map_err(|error| error.to_string())
    }
}
