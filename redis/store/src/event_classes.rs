//! The setting `notify-keyspace-events`: which events a store's subscribers get.

/// The letters of the classes that `A` stands for. No command has an event of the last one, or of `d`.
const ALL: &str = "g$lshzxetda";
/// Each letter has the bit of its position. Releases have taken `m`, although a read that misses causes no event.
const LETTERS: &str = "g$lshzxetdanKEm";
/// Those of Redis.
const KNOWN: &str = "Ag$lshzxeKEtmdnocaSTIV";

/// A set of classes of keyspace events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventClasses(u16);

/// Why a value of the setting is invalid. Its text is the reason in the reply to `CONFIG SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventClassError {
    /// A letter is no class of Redis.
    #[error("Invalid event class character. Use '{KNOWN}'.")]
    Unknown,
    /// Redis has this class, but Quorate does not.
    #[error("Quorate has no events of the class '{0}'. Use 'A{LETTERS}'.")]
    Unsupported(char),
}

impl EventClasses {
    /// The name of the setting.
    pub const SETTING: &str = "notify-keyspace-events";

    /// Parses the setting's value.
    ///
    /// # Errors
    /// A letter is no class that Quorate has.
    pub fn parse(text: &[u8]) -> Result<EventClasses, EventClassError> {
        if text.iter().any(|letter| !KNOWN.as_bytes().contains(letter)) {
            return Err(EventClassError::Unknown);
        }
        let bits = |letter: char| match LETTERS.find(letter) {
            Some(at) => Ok(1 << at),
            None if letter == 'A' => Ok((1 << ALL.len()) - 1),
            None => Err(EventClassError::Unsupported(letter)),
        };
        text.iter()
            .try_fold(0, |all, letter| Ok(all | bits(char::from(*letter))?))
            .map(EventClasses)
    }

    fn has(self, letter: char) -> bool {
        LETTERS.find(letter).is_some_and(|at| self.0 >> at & 1 == 1)
    }

    /// A letter for each class.
    pub(crate) fn letters(self) -> String {
        LETTERS.chars().filter(|letter| self.has(*letter)).collect()
    }

    /// The value that `CONFIG GET` shows. As in Redis, `A` hides `n`.
    pub fn shown(self) -> String {
        let letters = self.letters();
        letters
            .strip_prefix(ALL)
            .map_or(letters.clone(), |rest| format!("A{}", rest.replace('n', "")))
    }

    /// Whether any event is sent.
    pub fn sends_any(self) -> bool {
        self.has('K') || self.has('E')
    }

    /// Whether an event is sent to the channel of its key, or else to that of its name.
    pub fn sends(self, event: &[u8], is_to_key: bool) -> bool {
        self.has(if is_to_key { 'K' } else { 'E' }) && self.has(class(event))
    }
}

fn class(event: &[u8]) -> char {
    match event {
        b"new" => 'n',
        b"expired" => 'x',
        b"evicted" => 'e',
        b"set" | b"setrange" | b"setbit" | b"append" | b"pfadd" | [b'i', b'n', b'c', b'r', ..] => {
            '$'
        }
        b"restore" | b"rename_from" | b"rename_to" => 'g',
        b"sortstore" | [b'l' | b'r', ..] => 'l',
        [b'j', ..] => 'd',
        [b's', ..] => 's',
        [b'h', ..] => 'h',
        [b'z' | b'g', ..] => 'z',
        [b'x', ..] => 't',
        _ => 'g',
    }
}
