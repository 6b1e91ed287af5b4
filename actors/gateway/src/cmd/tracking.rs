//! CLIENT TRACKING: notifies a caching client when a key that it has read changes.

use bytes::Bytes;

use super::action::{ParseResult, map};
use super::{Action, GatewayCall, Tracking, TrackingMode, error, spec::Call};
use crate::resp::Value;

/// The options of CLIENT TRACKING, before they are checked against each other.
struct Options {
    next: Tracking,
    prefixes: Vec<Bytes>,
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
}

fn options(call: &mut Call<'_>) -> Result<Options, Value> {
    let (mut next, mut prefixes, mut is_broadcast, mut at) =
        (Tracking::default(), vec![], false, 3);
    let (mut opts_in, mut opts_out) = (false, false);
    while at < call.len() {
        let has_more = at + 1 < call.len();
        if call.is(at, "REDIRECT") && has_more {
            if next.redirect.is_some() {
                return Err(error::fixed(
                    "ERR A client can only redirect to a single other client",
                ));
            }
            next.redirect = Some(u64::try_from(call.integer(at + 1)?).unwrap_or(0));
            at += 1;
        } else if call.is(at, "PREFIX") && has_more {
            prefixes.push(call.take(at + 1));
            at += 1;
        } else if call.is(at, "BCAST") {
            is_broadcast = true;
        } else if call.is(at, "OPTIN") {
            opts_in = true;
        } else if call.is(at, "OPTOUT") {
            opts_out = true;
        } else if call.is(at, "NOLOOP") {
            next.without_own = true;
        } else {
            return Err(error::fixed(error::SYNTAX));
        }
        at += 1;
    }
    Ok(Options { next, prefixes, is_broadcast, opts_in, opts_out })
}

/// Parses CLIENT TRACKING ON|OFF and its options. The gateway checks that the redirect target
/// exists.
pub(super) fn tracking(call: &mut Call<'_>) -> ParseResult {
    let Options { mut next, prefixes, is_broadcast, opts_in, opts_out } = options(call)?;
    if call.is(2, "OFF") {
        return Ok(Action::Gateway(GatewayCall::Track(None)));
    }
    if !call.is(2, "ON") {
        return Err(error::fixed(error::SYNTAX));
    }
    next.counted = match (opts_in, opts_out) {
        (true, _) => TrackingMode::OptIn,
        (_, true) => TrackingMode::OptOut,
        _ => TrackingMode::All,
    };
    let former = call.session.tracking.as_ref();
    let has_switched = |from: TrackingMode, to: TrackingMode| {
        former.is_some_and(|former| former.counted == from) && next.counted == to
    };
    if !is_broadcast && !prefixes.is_empty() {
        return Err(error::fixed("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if former.is_some_and(|former| former.prefixes.is_some() != is_broadcast) {
        return Err(error::fixed(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    if is_broadcast && (opts_in || opts_out) {
        return Err(error::fixed("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if opts_in && opts_out {
        return Err(error::fixed("ERR You can't specify both OPTIN mode and OPTOUT mode"));
    }
    if has_switched(TrackingMode::OptIn, TrackingMode::OptOut)
        || has_switched(TrackingMode::OptOut, TrackingMode::OptIn)
    {
        return Err(error::fixed(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    if is_broadcast {
        let known = former.and_then(|former| former.prefixes.clone()).unwrap_or_default();
        next.prefixes = Some(joined(known, prefixes)?);
    }
    Ok(Action::Gateway(GatewayCall::Track(Some(next))))
}

/// Merges a client's existing and new prefixes. Overlaps are rejected, because they would cause
/// duplicate notifications.
fn joined(mut known: Vec<Bytes>, given: Vec<Bytes>) -> Result<Vec<Bytes>, Value> {
    let overlap = |one: &Bytes, other: &Bytes| one.starts_with(other) || other.starts_with(one);
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    for (at, prefix) in given.iter().enumerate() {
        if let Some(other) = known.iter().find(|known| overlap(known, prefix)) {
            return Err(Value::error(format!(
                "ERR Prefix '{}' overlaps with an existing prefix '{}'. Prefixes for a single client must not overlap.",
                text(prefix),
                text(other)
            )));
        }
        if let Some(other) = given[at + 1..].iter().find(|other| overlap(other, prefix)) {
            return Err(Value::error(format!(
                "ERR Prefix '{}' overlaps with another provided prefix '{}'. Prefixes for a single client must not \
                 overlap.",
                text(prefix),
                text(other)
            )));
        }
    }
    known.extend(given);
    if known.is_empty() {
        // The empty prefix matches all keys.
        known.push(Bytes::new());
    }
    Ok(known)
}

pub(super) fn caching(call: &mut Call<'_>) -> ParseResult {
    let tracking = call.session.tracking.as_mut();
    let Some(tracking) = tracking.filter(|tracking| tracking.counted != TrackingMode::All) else {
        return Err(error::fixed(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let (wanted, refused) = match &call.args[2] {
        word if word.eq_ignore_ascii_case(b"YES") => (
            TrackingMode::OptIn,
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        word if word.eq_ignore_ascii_case(b"NO") => (
            TrackingMode::OptOut,
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        _ => return Err(error::fixed(error::SYNTAX)),
    };
    if tracking.counted != wanted {
        return Err(error::fixed(refused));
    }
    tracking.is_exception = true;
    Ok(Action::Answer(Value::OK))
}

pub(super) fn getredir(call: &mut Call<'_>) -> ParseResult {
    let redirect = call.session.tracking.as_ref().map(|tracking| tracking.redirect.unwrap_or(0));
    Ok(Action::Answer(redirect.map_or(Value::Integer(-1), Value::count)))
}

pub(super) fn trackinginfo(call: &mut Call<'_>) -> ParseResult {
    let (flags, prefixes) = match &call.session.tracking {
        None => (vec!["off"], vec![]),
        Some(tracking) => {
            let mut flags = vec!["on"];
            flags.extend(tracking.prefixes.is_some().then_some("bcast"));
            match (tracking.counted, tracking.is_exception) {
                (TrackingMode::All, _) => {}
                (TrackingMode::OptIn, false) => flags.push("optin"),
                (TrackingMode::OptIn, true) => flags.extend(["optin", "caching-yes"]),
                (TrackingMode::OptOut, false) => flags.push("optout"),
                (TrackingMode::OptOut, true) => flags.extend(["optout", "caching-no"]),
            }
            flags.extend(tracking.without_own.then_some("noloop"));
            flags.extend(tracking.is_redirect_broken.then_some("broken_redirect"));
            (flags, tracking.prefixes.clone().unwrap_or_default())
        }
    };
    let redirect = call.session.tracking.as_ref().map(|tracking| tracking.redirect.unwrap_or(0));
    Ok(Action::Answer(map([
        ("flags", Value::Set(flags.into_iter().map(Value::bulk).collect())),
        ("redirect", redirect.map_or(Value::Integer(-1), Value::count)),
        ("prefixes", Value::Array(prefixes.into_iter().map(Value::Bulk).collect())),
    ])))
}
