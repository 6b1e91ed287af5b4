//! The node's script cache, keyed by hash.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use quorate_kvserver::commands::scripts::{Script, shared};

/// Maximum total size of the scripts from SCRIPT LOAD.
const LOADED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of scripts that are cached only because they ran recently.
const RUN_MAX: usize = 500;
/// Maximum total size of these recently run scripts.
const RUN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The scripts loaded at any node, and the scripts that ran at this node. A client resends the
/// source after NOSCRIPT, but some clients check their scripts only once. So a starting node
/// fetches the loaded scripts from its peers.
#[derive(Clone, Default)]
pub struct Scripts(Arc<Mutex<ScriptCache>>);

#[derive(Default)]
struct ScriptCache {
    /// Script sources by hash. They are the shared copies, which the replicas recognize without reading them.
    texts: BTreeMap<String, Bytes>,
    loaded_bytes: usize,
    /// Scripts that ran without SCRIPT LOAD, oldest first.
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

    /// The number of scripts and their total size in bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        let known = self.known();
        (known.texts.len() as u64, (known.loaded_bytes + known.run_bytes) as u64)
    }

    /// Returns a script's source. The hash is case-insensitive.
    pub(crate) fn text(&self, name: &[u8]) -> Option<Bytes> {
        self.known().texts.get(std::str::from_utf8(&name.to_ascii_lowercase()).ok()?).cloned()
    }

    /// Caches a script until SCRIPT FLUSH. Returns `false` if the cache is full.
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
        known.texts.insert(name.to_string(), text.clone());
        true
    }

    /// The sources of all loaded scripts.
    pub(crate) fn loaded(&self) -> Vec<Bytes> {
        let known = self.known();
        let is_loaded = |name: &&String| !known.run.contains(*name);
        known.texts.keys().filter(is_loaded).map(|name| known.texts[name].clone()).collect()
    }

    /// Caches a script that was loaded at another node.
    pub(crate) fn load_from_peer(&self, text: &Bytes) {
        if let Ok(Script { digest, text, .. }) = shared(text) {
            // If the cache is full, clients resend the source.
            let _ = self.load(&String::from_utf8_lossy(&digest), &text);
        }
    }

    /// Caches a script that just ran. It may be evicted later.
    pub(crate) fn has_run(&self, name: &str, text: &Bytes) {
        let mut known = self.known();
        if known.texts.contains_key(name) {
            return;
        }
        known.texts.insert(name.to_string(), text.clone());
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
    fn script_cache_evicts_eval_scripts_and_keeps_loaded_ones() {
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
