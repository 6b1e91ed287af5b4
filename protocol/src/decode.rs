//! Decodes the output of [`encode`](crate::encode).
//!
//! `rmp-serde` accepts each type in every form that MessagePack allows. For 250 types, that made up
//! a third of a node's code. This decoder accepts only the forms that `encode` writes. For example,
//! a numeric type accepts only numbers.

use std::fmt;

use rmp::{Marker, decode as read};
use serde::{
    Deserialize, Deserializer,
    de::{
        self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
    },
};

/// A decoding error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(String);

impl de::Error for Unreadable {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Unreadable(text.to_string())
    }
}

/// Decodes bytes written by [`encode`](crate::encode). Memory use is bounded by the input size, not
/// by the lengths that the input declares.
///
/// # Errors
/// The bytes are not a valid encoding of `T`.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Unreadable> {
    T::deserialize(&mut Decoder { rest: bytes, depth: 0 })
}

/// Maximum nesting depth of lists, maps and variants. It exceeds the depth of every type here, and
/// fits a thread's stack.
const DEPTH_MAX: u32 = 64;

struct Decoder<'de> {
    rest: &'de [u8],
    depth: u32,
}

/// Builds the error for a value that has the wrong type or is truncated.
#[cold]
fn refused(wanted: &str, why: impl fmt::Display) -> Unreadable {
    Unreadable(format!("{wanted} was expected: {why}"))
}

impl<'de> Decoder<'de> {
    fn marker(&self) -> Result<Marker, Unreadable> {
        let first = self.rest.first().ok_or_else(|| Unreadable("it is cut short".into()))?;
        Ok(Marker::from_u8(*first))
    }

    fn unsigned(&mut self) -> Result<u64, Unreadable> {
        // Fast path for MessagePack's unsigned integers. Each request in a log has seven.
        let (number, length) = match *self.rest {
            [small @ ..0x80, ..] => (small.into(), 1),
            [0xcc, a, ..] => (a.into(), 2),
            [0xcd, a, b, ..] => (u16::from_be_bytes([a, b]).into(), 3),
            [0xce, a, b, c, d, ..] => (u32::from_be_bytes([a, b, c, d]).into(), 5),
            [0xcf, a, b, c, d, e, f, g, h, ..] => (u64::from_be_bytes([a, b, c, d, e, f, g, h]), 9),
            _ => return self.unsigned_of_any_form(),
        };
        self.rest = &self.rest[length..];
        Ok(number)
    }

    #[cold]
    fn unsigned_of_any_form(&mut self) -> Result<u64, Unreadable> {
        read::read_int(&mut self.rest).map_err(|error| refused("an unsigned integer", error))
    }

    fn signed(&mut self) -> Result<i64, Unreadable> {
        read::read_int(&mut self.rest).map_err(|error| refused("a number", error))
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8], Unreadable> {
        let (taken, rest) = self.rest.split_at_checked(length as usize).ok_or_else(|| {
            Unreadable(format!("{length} bytes are declared, but only {} remain", self.rest.len()))
        })?;
        self.rest = rest;
        Ok(taken)
    }

    fn name(&mut self) -> Result<&'de [u8], Unreadable> {
        let length =
            read::read_str_len(&mut self.rest).map_err(|error| refused("a text", error))?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'de str, Unreadable> {
        std::str::from_utf8(self.name()?).map_err(|error| refused("a text", error))
    }

    fn bytes(&mut self) -> Result<&'de [u8], Unreadable> {
        let length = read::read_bin_len(&mut self.rest).map_err(|error| refused("bytes", error))?;
        self.take(length)
    }

    fn enter(&mut self) -> Result<(), Unreadable> {
        self.depth += 1;
        match self.depth > DEPTH_MAX {
            true => Err(Unreadable(format!("it is nested deeper than {DEPTH_MAX}"))),
            false => Ok(()),
        }
    }

    fn list(&mut self) -> Result<u32, Unreadable> {
        read::read_array_len(&mut self.rest).map_err(|error| refused("a list", error))
    }

    fn map(&mut self) -> Result<u32, Unreadable> {
        read::read_map_len(&mut self.rest).map_err(|error| refused("a map", error))
    }
}

/// Fails if a list or map has unread elements.
fn left_over(left: u32) -> Result<(), Unreadable> {
    match left {
        0 => Ok(()),
        left => Err(Unreadable(format!("{left} more elements than expected"))),
    }
}

macro_rules! numbers {
    ($read:ident: $($method:ident)*, $visit:ident) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
            visitor.$visit(self.$read()?)
        }
    )*};
}

/// Defines methods that ignore their further arguments, and decode as another method does.
macro_rules! aliases {
    ($($method:ident($($ignored:ty),*) => $other:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $ignored,)* visitor: V) -> Result<V::Value, Unreadable> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Unreadable;

    numbers! { unsigned: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64, visit_u64 }
    numbers! { signed: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64, visit_i64 }
    numbers! { text: deserialize_str deserialize_string deserialize_identifier deserialize_char,
    visit_borrowed_str }
    numbers! { bytes: deserialize_bytes deserialize_byte_buf, visit_borrowed_bytes }

    aliases! {
        deserialize_tuple(usize) => deserialize_seq
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_seq
        deserialize_ignored_any() => deserialize_any
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        let found = read::read_bool(&mut self.rest).map_err(|error| refused("a boolean", error));
        visitor.visit_bool(found?)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        let found = read::read_f32(&mut self.rest).map_err(|error| refused("a float", error));
        visitor.visit_f32(found?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        let found = read::read_f64(&mut self.rest).map_err(|error| refused("a float", error));
        visitor.visit_f64(found?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        match self.marker()? {
            Marker::Null => self.deserialize_unit(visitor),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        read::read_nil(&mut self.rest).map_err(|error| refused("nothing", error))?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unreadable> {
        left_over(self.list()?)?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unreadable> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        self.enter()?;
        let mut parts = Parts { left: self.list()?, of: self };
        let value = visitor.visit_seq(&mut parts)?;
        parts.of.depth -= 1;
        left_over(parts.left)?;
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        self.enter()?;
        let mut parts = Parts { left: self.map()?, of: self };
        let value = visitor.visit_map(&mut parts)?;
        parts.of.depth -= 1;
        left_over(parts.left)?;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unreadable> {
        // A unit variant is encoded as its name. Any other variant is a map from its name to its
        // content.
        let has_content = !matches!(
            self.marker()?,
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32
        );
        if has_content {
            left_over(self.map()?.wrapping_sub(1))?;
        }
        self.enter()?;
        let value = visitor.visit_enum(Variant { of: self, has_content })?;
        self.depth -= 1;
        Ok(value)
    }

    /// For self-describing types, such as an untagged enum in a user's state machine.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unreadable> {
        match self.marker()? {
            Marker::Null => self.deserialize_unit(visitor),
            Marker::True | Marker::False => self.deserialize_bool(visitor),
            Marker::F32 => self.deserialize_f32(visitor),
            Marker::F64 => self.deserialize_f64(visitor),
            Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                self.deserialize_i64(visitor)
            }
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                self.deserialize_u64(visitor)
            }
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                self.deserialize_str(visitor)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => self.deserialize_bytes(visitor),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                self.deserialize_seq(visitor)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => self.deserialize_map(visitor),
            other => Err(Unreadable(format!("{other:?} is not a supported marker"))),
        }
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Parts<'a, 'de> {
    of: &'a mut Decoder<'de>,
    left: u32,
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Unreadable;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Unreadable> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.of).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        // Each element takes at least one byte.
        Some((self.left as usize).min(self.of.rest.len()))
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = Unreadable;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Unreadable> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, Unreadable> {
        seed.deserialize(&mut *self.of)
    }
}

struct Variant<'a, 'de> {
    of: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'de> Variant<'_, 'de> {
    fn content(&mut self) -> Result<&mut Decoder<'de>, Unreadable> {
        match self.has_content {
            true => Ok(self.of),
            false => Err(de::Error::invalid_type(Unexpected::UnitVariant, &"one with content")),
        }
    }
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a, 'de> {
    type Error = Unreadable;
    type Variant = Variant<'a, 'de>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), Unreadable> {
        // Match the name as bytes. Only unknown names need UTF-8 validation.
        let name: de::value::BorrowedBytesDeserializer<'_, Unreadable> =
            de::value::BorrowedBytesDeserializer::new(self.of.name()?);
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Unreadable;

    fn unit_variant(self) -> Result<(), Unreadable> {
        match self.has_content {
            true => {
                Err(de::Error::invalid_type(Unexpected::NewtypeVariant, &"one without content"))
            }
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        mut self,
        seed: T,
    ) -> Result<T::Value, Unreadable> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(
        mut self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Unreadable> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unreadable> {
        self.content()?.deserialize_seq(visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::*;
    use crate::encode;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Unit,
        New(i64),
        Pair(u64, String),
        Fields { at: Option<u8>, of: Vec<Kind> },
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct All {
        kinds: Vec<Kind>,
        map: BTreeMap<(u32, u64), bytes::Bytes>,
        empty: (),
        number: f64,
        delivery: char,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        later: Option<bool>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Any {
        Number(i64),
        Text(String),
        List(Vec<Any>),
    }

    fn all(later: Option<bool>) -> All {
        let fields = Kind::Fields { at: None, of: vec![Kind::Unit] };
        let more = Kind::Fields { at: Some(255), of: vec![] };
        All {
            kinds: vec![
                Kind::Unit,
                Kind::New(i64::MIN),
                Kind::Pair(u64::MAX, "é".into()),
                fields,
                more,
            ],
            map: [((1, 2), "a".into()), ((3, u64::MAX), vec![0; 70_000].into())].into(),
            empty: (),
            number: 0.5,
            delivery: 'ß',
            later,
        }
    }

    #[test]
    fn encoded_values_round_trip() {
        for later in [None, Some(true)] {
            assert_eq!(decode::<All>(&encode(&all(later))), Ok(all(later)));
        }
        let any = Any::List(vec![Any::Number(-1), Any::Text("t".into()), Any::Number(200)]);
        assert_eq!(decode::<Any>(&encode(&any)), Ok(any));
    }

    #[test]
    fn truncated_or_mistyped_input_is_rejected() {
        let bytes = encode(&all(Some(true)));
        for length in 0..bytes.len().min(400) {
            assert!(decode::<All>(&bytes[..length]).is_err(), "{length} bytes");
        }
        assert!(decode::<(u8,)>(&encode(&(256,))).is_err(), "too large");
        assert!(decode::<u64>(&encode(&-1)).is_err());
        assert!(decode::<(u8,)>(&encode(&(1, 2))).is_err(), "a field more");
        assert!(decode::<Kind>(&encode(&"New")).is_err(), "its content is missing");
        assert!(decode::<Kind>(&encode(&"Other")).is_err());
        let lists = |depth: usize| [vec![0x91; depth], vec![0x90]].concat();
        assert!(decode::<Any>(&lists(20)).is_ok());
        assert!(decode::<Any>(&lists(1_000_000)).is_err(), "deeper than the stack");
        assert!(
            decode::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]).is_err(),
            "four thousand million"
        );
    }
}
