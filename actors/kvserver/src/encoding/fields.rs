//! Records whose last fields are written only while they are in use.

/// Implements `Serialize`. Fields are encoded by position, so it writes them up to the last one whose condition holds.
macro_rules! serialize_used {
    ($name:ident { $($first:ident),+; $($later:ident if $is_used:expr),+ $(,)? }) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeTuple;
                let $name { $($first,)+ $($later),+ } = self;
                let mut later = 0..[$($is_used),+].iter().rposition(|it| *it).map_or(0, |at| at + 1);
                let mut fields = serializer.serialize_tuple([$(stringify!($first)),+].len() + later.len())?;
                $(fields.serialize_element($first)?;)+
                $(later.next().map(|_| fields.serialize_element($later)).transpose()?;)+
                fields.end()
            }
        }
    };
}

pub(crate) use serialize_used;
