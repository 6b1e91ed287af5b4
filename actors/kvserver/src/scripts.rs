//! The scripts whose texts are in a group's log, so that later calls need only their digests.
//!
//! The proposing replica abbreviates a call, and each replica expands it before anything else sees it. The texts are replicated
//! state, so a checkpoint and the log after it need nothing from outside.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_redis::commands::scripts::{Script, shared};
use serde::{Deserialize, Serialize};

use crate::{Op, RedisCall, Row};

/// The size of one generation of texts. A group has two.
const GENERATION_BYTES: usize = 2 << 20;
/// A shorter text takes little more room than its digest.
const TEXT_BYTES_MIN: usize = 64;
/// The commands that have a text, each with the one that has a digest.
const NAMES: [(&str, &str); 2] = [("eval", "evalsha"), ("eval_ro", "evalsha_ro")];

/// Texts by digest. Only recent ones are abbreviated, so a call that is under way seldom outlasts its text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedScripts {
    recent: Arc<BTreeMap<Bytes, Bytes>>,
    recent_bytes: usize,
    older: Arc<BTreeMap<Bytes, Bytes>>,
}

/// The names of a call that runs a script, and whether it has the digest.
fn names(call: &RedisCall) -> Option<((&'static str, &'static str), bool)> {
    let name = call.whole().filter(|it| it.group == "scripting" && call.args.len() > 2)?.name;
    let names = NAMES.into_iter().find(|(long, short)| name == *long || name == *short)?;
    Some((names, name == names.1))
}

fn script_of(call: &RedisCall) -> Option<Script> {
    Some(&call.args[1])
        .filter(|text| text.len() >= TEXT_BYTES_MIN)
        .and_then(|text| shared(text).ok())
}

fn rewrite(call: &mut RedisCall, name: &'static str, script: Bytes) {
    (call.args[0], call.args[1]) = (name.into(), script);
    call.row = Row::of(&call.args);
}

impl LoggedScripts {
    fn text(&self, digest: &Bytes) -> Option<&Bytes> {
        self.recent.get(digest).or_else(|| self.older.get(digest))
    }

    pub(crate) fn abbreviate(&self, op: &mut Op) {
        op.change_calls(&mut |call| {
            if let Some(((_, short), false)) = names(call)
                && let Some(Script { digest, text, .. }) = script_of(call)
                && self
                    .recent
                    .get(&digest)
                    .is_some_and(|own| own.as_ptr() == text.as_ptr() || *own == text)
            {
                rewrite(call, short, digest);
            }
        });
    }

    pub(crate) fn can_expand(&self, op: &Op) -> bool {
        op.calls().all(|call| {
            !matches!(names(call), Some((_, true))) || self.text(&call.args[1]).is_some()
        })
    }

    /// Gives an operation its texts again, and keeps those that it has brought.
    pub(crate) fn expand(&mut self, op: &mut Op) {
        let mut brought = vec![];
        op.change_calls(&mut |call| match names(call) {
            Some(((long, _), true)) => {
                self.text(&call.args[1])
                    .into_iter()
                    .for_each(|text| rewrite(call, long, text.clone()));
            }
            Some(_) => brought.extend(script_of(call)),
            None => {}
        });
        brought.into_iter().for_each(|script| self.keep(script));
    }

    fn keep(&mut self, Script { digest, text, .. }: Script) {
        // Two texts can be made to have one digest.
        if self.recent.contains_key(&digest)
            || self.older.get(&digest).is_some_and(|own| *own != text)
        {
            return;
        }
        if self.recent_bytes > GENERATION_BYTES {
            (self.older, self.recent_bytes) = (std::mem::take(&mut self.recent), 0);
        }
        self.recent_bytes += digest.len() + text.len();
        Arc::make_mut(&mut self.recent).insert(digest, text);
    }
}
