//! A test machine whose commands append to a string.

use crate::{
    Restore, Writer,
    machine::{At, StateMachine},
};

#[derive(Default)]
pub(crate) struct Text(pub(crate) String);

impl StateMachine for Text {
    type Command = String;
    type Reply = String;

    fn is_read(command: &String) -> bool {
        command.is_empty()
    }

    fn weight(command: &String) -> usize {
        command.len()
    }

    fn apply(&mut self, _: At, command: String) -> String {
        self.0.push_str(&command);
        self.0.clone()
    }

    fn query(&self, _: &String) -> String {
        self.0.clone()
    }

    fn snapshot(&self) -> Writer {
        Writer::of(self.0.clone().into_bytes())
    }

    fn restore() -> Restore<Self> {
        Restore::whole(|bytes| {
            let text = String::from_utf8(bytes.to_vec()).map_err(|error| error.to_string())?;
            Ok(Text(text))
        })
    }
}
