//! Released functions that return their error as text. Each calls its typed successor.

use crate::transfers::Bank;

impl Bank {
    /// Like [`Bank::check`], with the error as text.
    #[deprecated = "use `Bank::check`"]
    pub fn judge(&self) -> Result<(), String> {
        self.check().map_err(|error| error.to_string())
    }
}
