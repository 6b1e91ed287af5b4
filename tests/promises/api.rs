//! A program written against a release still compiles.
//!
//! `tests/released/<commit>/api/` uses every public item of that release through the macros below.
//! Nothing calls it, so the compiler checks its types and generates no code. If it fails to compile,
//! restore the item, for example as a deprecated alias.

#![allow(deprecated, unused, irrefutable_let_patterns, clippy::all, reason = "generated code")]

use std::marker::PhantomData;

/// Checks that a pattern is still exhaustive for a type.
macro_rules! exhaustive {
    ($library:ident, $($name:ident)::+, $check:expr) => {
        $check
    };
}

/// Checks that a module or type has these functions and constants.
macro_rules! values {
    (in $($module:ident)::+ { $($name:ident: $type:ty),* }) => {
        check!({
            use $($module)::+ as owner;
            $(let _: $type = owner::$name;)*
        });
    };
    ($owner:ty { $($name:ident: $type:ty),* } $($generics:tt)*) => {
        check!({ $(let _: $type = <$owner>::$name;)* } $($generics)*);
    };
}

/// Checks that a type implements these traits. `Same<T>` checks that it is `T`.
macro_rules! implements {
    ($type:ty { $($traits:tt)* } $(for<$($parameter:tt),+> $(where $($bounds:tt)*)?)?) => {
        const _: () = {
            use crate::api::Same;
            trait Check<$($($parameter),+)?>: $($traits)* $($(where $($bounds)*)?)? {}
            impl<$($($parameter),+)?> Check<$($($parameter),+)?> for $type $($(where $($bounds)*)?)? {}
        };
    };
}

/// Checks the fields of a struct.
macro_rules! fields {
    ($library:ident, $name:ident $(<$($argument:tt),+>)?, [$($shape:tt)*] $($generics:tt)*) => {
        check!({
            let mut it: $name<$($($argument),+)?> = crate::api::any();
            shape!($library, it, [$name] $($shape)*);
        } $($generics)*);
    };
}

/// Checks that an enum has exactly these variants. A trailing `..` allows others.
macro_rules! variants {
    ($library:ident, $name:ident $(<$($argument:tt),+>)?, [{
        $($variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?),*
    } $($open:tt)?] $($generics:tt)*) => {
        check!({
            let mut it: $name<$($($argument),+)?> = crate::api::any();
            $(shape!($library, it, [$name::$variant] $(($($tuple)*))? $({$($named)*})?);)*
            unless_open!($($open)? exhaustive!($library, $name, match it {
                $($name::$variant { .. } => {})*
            }));
        } $($generics)*);
    };
}

/// Checks that a struct or variant has exactly these fields. A trailing `..` allows others.
macro_rules! shape {
    ($library:ident, $it:ident, [$($path:tt)*]) => {
        $it = $($path)*
    };
    ($library:ident, $it:ident, [$($path:tt)*] ($($type:ty),*)) => {
        $it = $($path)*($(crate::api::any::<$type>()),*)
    };
    ($library:ident, $it:ident, $path:tt { $($field:tt: $type:ty),* } $($open:tt)?) => {
        $(shape!(field $it, $path $field: $type);)*
        unless_open!($($open)? shape!(all $library, $it, $path $($field)*));
    };
    (field $it:ident, [$($path:tt)*] $field:tt: $type:ty) => {
        if let $($path)* { $field: ref value, .. } = $it {
            let found = crate::api::type_of(value);
            let _: std::marker::PhantomData<$type> = found;
        }
    };
    (all $library:ident, $it:ident, [$($path:tt)*] $($field:tt)*) => {
        exhaustive!($library, $($path)*, if let $($path)* { $($field: _),* } = $it {});
    };
}

macro_rules! unless_open {
    (.. $($check:tt)*) => {};
    ($($check:tt)*) => { $($check)*; };
}

/// Puts a block into a function that nothing calls.
macro_rules! check {
    ($body:block $(for<$($parameter:tt),+> $(where $($bounds:tt)*)?)?) => {
        const _: () = {
            fn check<$($($parameter),+)?>() $($(where $($bounds)*)?)? $body
        };
    };
}

trait Same<T: ?Sized> {}

impl<T: ?Sized> Same<T> for T {}

fn type_of<T>(_: &T) -> PhantomData<T> {
    PhantomData
}

fn any<T>() -> T {
    unreachable!("the programs never run")
}

// Only debug builds have the switch for planted bugs.
#[cfg(debug_assertions)]
#[path = "../released/ea86677/api/mod.rs"]
#[rustfmt::skip]
mod release_ea86677;

/// Replaces the check for the release below. These types gained variants or fields between it and `ea86677`. Add none: a type
/// that must grow gets a successor.
macro_rules! exhaustive {
    (acceptor, Answer, $check:expr) => {};
    (acceptor, Message, $check:expr) => {};
    (gateway, GroupSummary, $check:expr) => {};
    (gateway, Manage, $check:expr) => {};
    (gateway, Message, $check:expr) => {};
    (kvserver, Command, $check:expr) => {};
    (kvserver, Holdings, $check:expr) => {};
    (kvserver, PieceExtras, $check:expr) => {};
    (membership, Inbound, $check:expr) => {};
    (placement, Outbound, $check:expr) => {};
    (placement, Progress, $check:expr) => {};
    (placement, Report, $check:expr) => {};
    (placement, ShardsReport, $check:expr) => {};
    (protocol, Bug, $check:expr) => {};
    (protocol, Change, $check:expr) => {};
    (shardmaster, Plan, $check:expr) => {};
    (sim, Schedule, $check:expr) => {};
    ($library:ident, $($name:ident)::+, $check:expr) => {
        $check
    };
}

#[cfg(debug_assertions)]
#[path = "../released/78ae6e7/api/mod.rs"]
#[rustfmt::skip]
mod release_78ae6e7;
