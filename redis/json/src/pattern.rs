//! The regular expressions of `=~`. A long string is stored in pieces, and a search reads only those that it reaches.

// Only for its version: see Cargo.toml.
use regex_automata::{
    MatchKind, Span,
    hybrid::dfa::DFA,
    nfa::thompson::{self, pikevm::PikeVM},
    util::{prefilter::Prefilter, start, syntax},
};
use regex_syntax as _;

use crate::Node;

/// The size of a compiled pattern. A class of Unicode takes up to 50 KB.
pub(crate) const BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    automaton: Box<DFA>,
    /// Finds the places where a match may begin.
    starts: Option<Prefilter>,
}

impl Pattern {
    /// Compiles a string. Returns `None` for any other value, and for a wrong or large expression.
    pub(crate) fn new(pattern: Node<'_>) -> Option<Pattern> {
        let parsed = syntax::parse(str::from_utf8(&pattern.string()?).ok()?).ok()?;
        let limited = thompson::Config::new().nfa_size_limit(Some(BYTES_MAX));
        let nfa = thompson::Compiler::new().configure(limited).build_from_hir(&parsed).ok()?;
        // After a jump, the automaton would not know the byte before its place.
        let may_jump = nfa.look_set_prefix_any().is_empty();
        let starts = may_jump.then(|| Prefilter::from_hir_prefix(MatchKind::All, &parsed));
        let config = DFA::config()
            .specialize_start_states(true)
            .unicode_word_boundary(true)
            .skip_cache_capacity_check(true);
        let automaton = DFA::builder().configure(config).build_from_nfa(nfa).ok()?.into();
        Some(Pattern { automaton, starts: starts.flatten() })
    }

    /// Whether it matches a part of a string.
    pub(crate) fn is_in(&self, text: Node<'_>) -> bool {
        self.search(text.string_pieces()).unwrap_or_else(|| {
            let slow = PikeVM::new_from_nfa(self.automaton.get_nfa().clone()).ok();
            slow.zip(text.string())
                .is_some_and(|(it, text)| it.is_match(&mut it.create_cache(), &*text))
        })
    }

    /// Returns `None` if the automaton gives up. It does so for `\b` in a text that is not ASCII.
    fn search<'a>(&self, pieces: impl Iterator<Item = &'a [u8]>) -> Option<bool> {
        let (automaton, cache) = (&self.automaton, &mut self.automaton.create_cache());
        let mut state = automaton.start_state(cache, &start::Config::new()).ok()?;
        for mut rest in pieces {
            loop {
                // A match that begins in the last bytes may end in the next piece.
                if let Some(starts) = self.starts.as_ref().filter(|_| state.is_start())
                    && let Some(last) = rest.len().checked_sub(starts.max_needle_len())
                {
                    let found = starts.find(rest, Span::from(0..rest.len()));
                    rest = &rest[found.map_or(last, |it| it.start.min(last))..];
                }
                let Some(byte) = rest.split_off_first() else { break };
                state = automaton.next_state(cache, state, *byte).ok()?;
                if state.is_match() || state.is_dead() || state.is_quit() {
                    return (!state.is_quit()).then_some(state.is_match());
                }
            }
        }
        Some(automaton.next_eoi_state(cache, state).ok()?.is_match())
    }
}
