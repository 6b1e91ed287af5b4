//! The scripts that a node knows by their names.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use quorate_kvserver::commands::scripts::check;

/// Bytes of scripts that clients have loaded.
const LOADED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Scripts that nobody has loaded, but that have run lately.
const RUN_MAX: usize = 500;
/// Bytes of these.
const RUN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The scripts that clients have loaded at any node, and those that have run at this one. A client that is told NOSCRIPT
/// sends the text, but some look only once whether their scripts are known: so a node that starts asks the others for
/// what was loaded.
#[derive(Clone, Default)]
pub struct Scripts(Arc<Mutex<ScriptCache>>);

#[derive(Default)]
struct ScriptCache {
    /// By their names.
    texts: BTreeMap<String, Bytes>,
    loaded_bytes: usize,
    /// Those that nobody has loaded, the oldest one first.
    run: VecDeque<String>,
    run_bytes: usize,
}

impl fmt::Debug for Scripts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} scripts", self.known().texts.len())
    }
}

impl PartialEq for Scripts {
    fn eq(&self, other: &Scripts) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Scripts {}

impl Scripts {
    fn known(&self) -> MutexGuard<'_, ScriptCache> {
        self.0.lock().expect("nothing panics while it is held")
    }

    /// How many there are, and the bytes of their texts.
    pub(crate) fn size(&self) -> (u64, u64) {
        let known = self.known();
        (known.texts.len() as u64, (known.loaded_bytes + known.run_bytes) as u64)
    }

    /// The text of a script; letters of its name may be of any case.
    pub(crate) fn text(&self, name: &[u8]) -> Option<Bytes> {
        let name = String::from_utf8_lossy(name).to_lowercase();
        self.known().texts.get(&name).cloned()
    }

    /// Keeps a script until it is told to forget it. Tells whether there was room.
    pub(crate) fn load(&self, name: &str, text: &Bytes) -> bool {
        let mut known = self.known();
        let has_run = known.run.iter().position(|run| run == name);
        if known.texts.contains_key(name) && has_run.is_none() {
            return true;
        }
        if known.loaded_bytes + text.len() > LOADED_BYTES_MAX {
            return false;
        }
        if let Some(at) = has_run {
            known.run.remove(at);
            known.run_bytes -= text.len();
        }
        known.loaded_bytes += text.len();
        known.texts.insert(name.to_string(), Bytes::copy_from_slice(text));
        true
    }

    /// The texts of all that clients have loaded.
    pub(crate) fn loaded(&self) -> Vec<Bytes> {
        let known = self.known();
        let is_loaded = |name: &&String| !known.run.contains(*name);
        known.texts.keys().filter(is_loaded).map(|name| known.texts[name].clone()).collect()
    }

    /// Another node says that this was loaded.
    pub(crate) fn hear(&self, text: &Bytes) {
        if let Ok(name) = check(text) {
            // Without room for it clients send the text.
            let _ = self.load(&name, text);
        }
    }

    /// Keeps a script for a while.
    pub(crate) fn has_run(&self, name: &str, text: &Bytes) {
        let mut known = self.known();
        if known.texts.contains_key(name) {
            return;
        }
        known.texts.insert(name.to_string(), Bytes::copy_from_slice(text));
        known.run.push_back(name.to_string());
        known.run_bytes += text.len();
        while known.run.len() > RUN_MAX || known.run_bytes > RUN_BYTES_MAX {
            let oldest = known.run.pop_front().unwrap_or_default();
            known.run_bytes -= known.texts.remove(&oldest).map_or(0, |text| text.len());
        }
    }

    pub(crate) fn forget_all(&self) {
        *self.known() = ScriptCache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaded_scripts_stay_and_others_make_room() {
        let scripts = Scripts::default();
        scripts.has_run("first", &"return 0".into());
        assert!(scripts.load("first", &"return 0".into()));
        for number in 0..=RUN_MAX {
            scripts.has_run(&format!("n{number}"), &format!("return {number}").into());
        }
        assert_eq!(scripts.text(b"FIRST"), Some("return 0".into()));
        assert_eq!((scripts.text(b"n0"), scripts.text(b"n1")), (None, Some("return 1".into())));
        scripts.has_run("large", &vec![b' '; RUN_BYTES_MAX].into());
        assert_eq!((scripts.text(b"n500"), scripts.known().run_bytes), (None, RUN_BYTES_MAX));
        assert!(!scripts.load("large", &vec![b' '; LOADED_BYTES_MAX].into()));
        scripts.forget_all();
        assert_eq!(scripts.text(b"first"), None);
    }
}
