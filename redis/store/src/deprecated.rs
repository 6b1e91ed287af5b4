//! Released functions that return their error as text. Each calls its typed successor.

use bytes::Bytes;

use crate::users::Users;

impl Users {
    /// Like [`Users::from_lines`], with the error as text.
    #[deprecated = "use `Users::from_lines`"]
    pub fn of_lines(lines: impl IntoIterator<Item = Bytes>) -> Result<Users, String> {
        Users::from_lines(lines).map_err(|error| error.to_string())
    }
}
