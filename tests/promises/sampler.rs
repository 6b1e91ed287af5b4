//! Generates samples of any type that derives `Deserialize`. They cover every variant of every
//! nested enum, without a manually maintained list.
//!
//! A derived `Deserialize` passes its field and variant names to the deserializer. The sampler
//! cycles through the variants and supplies increasing numbers, so that no two fields are equal.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserializer,
    de::{
        self, DeserializeOwned, DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess,
        SeqAccess, VariantAccess, Visitor, value::StrDeserializer,
    },
};

/// Sampling stops after this many passes over the outermost enum without a new variant.
const FRUITLESS_TURNS_MAX: usize = 4;

/// Lists are empty at this nesting depth, so that recursive types terminate.
const LISTS_MAX: usize = 3;

/// The variant that holds a command by its number.
const NUMBERED: &str = "Do";

/// A sample and the name of its outermost variant.
pub(crate) struct Sample<T> {
    pub(crate) variant: String,
    pub(crate) value: T,
}

/// Returns samples that cover every variant of every nested enum, with both empty and filled
/// options and lists.
pub(crate) fn samples<T: DeserializeOwned>() -> Vec<Sample<T>> {
    let (mut sampler, mut found, mut fruitless) = (Sampler::default(), vec![], 0);
    while fruitless < FRUITLESS_TURNS_MAX * sampler.outermost_variants().max(1) {
        let known = sampler.seen.len();
        (sampler.outermost, sampler.is_numbered) = (None, false);
        sampler.full = found.len() % 2 == 0;
        let value = match T::deserialize(&mut sampler) {
            Ok(value) => value,
            // Numbered commands validate their content, so random samples fail. The logs of the
            // released stores cover them.
            Err(_) if sampler.is_numbered => {
                (sampler.lists, fruitless) = (0, fruitless + 1);
                continue;
            }
            Err(error) => panic!("no sample: {error}"),
        };
        let variant = sampler.outermost.take().unwrap_or_default();
        found.push(Sample { variant, value });
        fruitless = if sampler.seen.len() > known { 0 } else { fruitless + 1 };
    }
    found
}

#[derive(Default)]
struct Sampler {
    /// How often each variant was chosen, keyed by outermost variant, enum name and variant name.
    seen: BTreeMap<(String, &'static str, &'static str), u64>,
    outermost: Option<String>,
    /// Whether to fill options and collections.
    full: bool,
    /// The current list nesting depth.
    lists: usize,
    number: u64,
    /// Whether the sample holds a command that is encoded by its number.
    is_numbered: bool,
}

impl Sampler {
    fn next(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Returns the length of the next list or map.
    fn length(&self) -> usize {
        if self.full && self.lists < LISTS_MAX { 2 } else { 0 }
    }

    /// How many variants of the outermost enum have been chosen.
    fn outermost_variants(&self) -> usize {
        self.seen.keys().filter(|(within, ..)| within.is_empty()).count()
    }

    /// Chooses the variant that was used least often under the current variant of the outermost
    /// enum.
    fn choose(&mut self, name: &'static str, variants: &'static [&'static str]) -> &'static str {
        let within = self.outermost.clone().unwrap_or_default();
        let count = |variant: &&'static str| {
            self.seen.get(&(within.clone(), name, *variant)).copied().unwrap_or_default()
        };
        let chosen = variants.iter().min_by_key(|variant| count(variant));
        let chosen = *chosen.expect("an enum that is decoded has variants");
        let times = self.seen.entry((within, name, chosen)).or_default();
        *times += 1;
        self.is_numbered |= chosen == NUMBERED;
        if self.outermost.is_none() {
            self.outermost = Some(chosen.to_string());
            self.full = *times % 2 == 1;
        }
        chosen
    }
}

#[derive(Debug)]
pub(crate) struct SampleError(String);

impl fmt::Display for SampleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for SampleError {}

impl de::Error for SampleError {
    fn custom<T: fmt::Display>(text: T) -> Self {
        SampleError(text.to_string())
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $number:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
            // Wrap around for narrow integer types.
            let number = self.next() % (<$number>::MAX as u64);
            visitor.$visit(number as $number)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = SampleError;

    numbers! {
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32, deserialize_i64 visit_i64 i64
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_f64(self.next() as f64 + 0.5)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_bool(self.full)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_string(format!("text {}", self.next()))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        self.deserialize_string(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        // ACL rules must begin with this prefix. Other byte strings accept anything.
        visitor.visit_byte_buf(format!("user {}", self.next()).into_bytes())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        if self.full { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        let left = self.length();
        self.lists += 1;
        let list = visitor.visit_seq(Parts { of: self, left });
        self.lists -= 1;
        list
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        visitor.visit_seq(Parts { of: self, left })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(left, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        let left = self.length();
        self.lists += 1;
        let map = visitor.visit_map(Parts { of: self, left });
        self.lists -= 1;
        map
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        let variant = self.choose(name, variants);
        visitor.visit_enum(VariantSampler { of: self, variant })
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, SampleError> {
        Err(de::Error::custom("a type that does not say what it is made of"))
    }

    serde::forward_to_deserialize_any! {
        i128 u128 f32 char unit_struct identifier ignored_any
    }
}

/// The parts of a list, a structure or a map.
struct Parts<'a> {
    of: &'a mut Sampler,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = SampleError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, SampleError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.of).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = SampleError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, SampleError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, SampleError> {
        seed.deserialize(&mut *self.of)
    }
}

/// A variant that was chosen, and its content.
struct VariantSampler<'a> {
    of: &'a mut Sampler,
    variant: &'static str,
}

impl<'de, 'a> EnumAccess<'de> for VariantSampler<'a> {
    type Error = SampleError;
    type Variant = &'a mut Sampler;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, &'a mut Sampler), SampleError> {
        let name: StrDeserializer<'_, SampleError> = self.variant.into_deserializer();
        Ok((seed.deserialize(name)?, self.of))
    }
}

impl<'de> VariantAccess<'de> for &mut Sampler {
    type Error = SampleError;

    fn unit_variant(self) -> Result<(), SampleError> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<T::Value, SampleError> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(left, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}
