//! The allocator and its settings. The settings are in the source, so they apply however the binary
//! is built.

use tikv_jemallocator::Jemalloc;

/// Nodes allocate many small messages and free most of them on another thread.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Memory that has been free for a second goes back to the system. Huge pages are off: where a
/// system enables them for all processes, as Debian does, they triple the memory of an empty node.
#[cfg(target_os = "linux")]
const SETTINGS: &[u8] = b"dirty_decay_ms:1000,thp:never\0";
/// Other systems have no transparent huge pages, and jemalloc warns about that setting there.
#[cfg(not(target_os = "linux"))]
const SETTINGS: &[u8] = b"dirty_decay_ms:1000\0";

/// jemalloc reads this C string before `main`. `_RJEM_MALLOC_CONF` overrides it at run time.
#[expect(unsafe_code, reason = "jemalloc declares this symbol as weak, for programs to define")]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static MALLOC_CONF: &u8 = &SETTINGS[0];
