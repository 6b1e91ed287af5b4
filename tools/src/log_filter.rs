//! The `log` filter in `node.toml`.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The default filter: info for Quorate's crates, warnings for dependencies.
pub const USUAL: &str = "warn,quorate=info";

/// The text is not a valid filter.
#[derive(Debug, thiserror::Error)]
#[error(
    "`log` = {0:?} is not a valid filter: write a level (error, warn, info, debug or trace), or levels for parts of \
     the program, such as \"info,quorate_cluster=debug\""
)]
pub struct InvalidFilter(String);

/// Parses a filter from `node.toml`. It rejects bare targets, since a misspelt level would
/// otherwise parse as one.
///
/// # Errors
/// The filter is invalid. The message shows the valid forms.
pub fn parse(text: &str) -> Result<Targets, InvalidFilter> {
    let parts: String = text.split_whitespace().collect();
    let is_plain =
        |part: &str| part.contains('=') || !part.is_empty() && part.parse::<LevelFilter>().is_ok();
    let parsed = parts.parse().ok().filter(|_| parts.split(',').all(is_plain));
    parsed.ok_or_else(|| InvalidFilter(text.into()))
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn log_filter_accepts_one_level_or_several() {
        let usual = parse(USUAL).unwrap();
        assert!(usual.would_enable("quorate_cluster::link", &Level::INFO));
        assert!(!usual.would_enable("quorate_cluster::link", &Level::DEBUG));
        assert!(!usual.would_enable("actix_server", &Level::INFO));
        let several = parse("info, quorate_raft=trace").unwrap();
        assert!(several.would_enable("quorate_raft::leader", &Level::TRACE));
        for wrong in ["inof", "", "info,loud", "quorate=loud"] {
            assert!(
                parse(wrong).is_err_and(|why| why.to_string().contains("is not a valid filter")),
                "{wrong}"
            );
        }
    }
}
