//! A test machine whose commands append to a string.

use crate::machine::{Context, Decoder, Policy, ReplicatedMachine, Section, Writer, decode_whole};

#[derive(Default)]
pub(crate) struct Text(pub(crate) String);

impl ReplicatedMachine for Text {
    type Command = String;
    type Reply = String;
    type Outbox = ();
    type Changes = ();
    type Policy = Self;

    fn is_read(command: &String) -> bool {
        command.is_empty()
    }

    fn apply(&mut self, command: String, _: Context<'_, Self>) -> String {
        self.0.push_str(&command);
        self.0.clone()
    }

    fn query(&self, _: &String) -> String {
        self.0.clone()
    }

    fn snapshot(&self, _: Section) -> Writer {
        Writer::of(self.0.clone().into_bytes())
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(|bytes| Ok(Text(String::from_utf8(bytes.to_vec())?)))
    }
}

impl Policy<Text> for Text {
    fn weight(command: &String) -> usize {
        command.len()
    }
}
