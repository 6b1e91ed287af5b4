//! Findings: a one-line result for each check, with advice.

use std::fmt::Display;

use serde_json::{Value as Json, json};

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The check passed.
    Well,
    /// A warning: the node works, but needs attention.
    Look,
    /// An error: something fails now, or will fail.
    Wrong,
}

impl State {
    /// Returns a symbol, a label and a colour. Each alone identifies the state.
    fn shown(self) -> (&'static str, &'static str, u8) {
        match self {
            State::Well => ("✓", "ok", 32),
            State::Look => ("!", "look", 33),
            State::Wrong => ("✗", "wrong", 31),
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) about: &'static str,
    pub(super) state: State,
    pub(super) text: String,
    /// The suggested fix.
    pub(super) advice: Option<String>,
}

impl Finding {
    pub(super) fn well(about: &'static str, text: impl Into<String>) -> Finding {
        Finding { about, state: State::Well, text: text.into(), advice: None }
    }

    pub(super) fn look(
        about: &'static str,
        text: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { about, state: State::Look, text: text.into(), advice: Some(advice.into()) }
    }

    pub(super) fn wrong(
        about: &'static str,
        text: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { about, state: State::Wrong, text: text.into(), advice: Some(advice.into()) }
    }
}

/// Findings that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    title: String,
    /// The node that the findings concern, if any.
    node: Option<u32>,
    findings: Vec<Finding>,
}

impl Section {
    pub(super) fn new(title: impl Display, node: Option<u32>, findings: Vec<Finding>) -> Section {
        Section { title: title.to_string(), node, findings }
    }

    pub(super) fn advises(&self, cure: &str) -> bool {
        self.findings.iter().any(|it| it.advice.as_deref() == Some(cure))
    }

    /// Whether a finding is an error.
    pub fn is_wrong(&self) -> bool {
        self.count(State::Wrong) > 0
    }

    fn count(&self, state: State) -> usize {
        self.findings.iter().filter(|finding| finding.state == state).count()
    }
}

/// Formats the findings as text.
pub fn show(sections: &[Section], colours: bool) -> String {
    let mut text = String::new();
    for section in sections {
        text += &format!("{}\n", section.title);
        for Finding { about, state, text: found, advice } in &section.findings {
            let (sign, word, colour) = state.shown();
            let shown = format!("{sign} {word:<5}");
            let shown = if colours { format!("\x1b[{colour}m{shown}\x1b[0m") } else { shown };
            text += &format!("  {shown}  {about}: {}\n", crate::output::printable(found));
            text +=
                &advice.as_ref().map_or(String::new(), |advice| format!("{:11}→ {advice}\n", ""));
        }
        text.push('\n');
    }
    let count = |state| sections.iter().map(|section| section.count(state)).sum::<usize>();
    text + &match (count(State::Wrong), count(State::Look)) {
        (0, 0) => "All is well.".to_string(),
        (0, looks) => format!("Nothing is wrong. To look at: {looks}."),
        (wrong, looks) => format!("Wrong: {wrong}. To look at: {looks}."),
    }
}

/// Formats the findings as JSON.
pub fn to_json(sections: &[Section]) -> Json {
    let findings = sections.iter().flat_map(|section| {
        section.findings.iter().map(|Finding { about, state, text, advice }| {
            let state = state.shown().1;
            json!({ "node": section.node, "about": about, "state": state, "text": text, "advice": advice })
        })
    });
    let findings: Vec<Json> = findings.collect();
    json!({ "ok": !sections.iter().any(Section::is_wrong), "findings": findings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_is_shown_with_a_symbol_a_state_and_advice() {
        let findings = vec![
            Finding::well("ports", "free"),
            Finding::wrong("data", "/d is not there", "mount its disk"),
        ];
        let sections = [Section::new("node 1", Some(1), findings)];
        let expected = "\
node 1
  ✓ ok     ports: free
  ✗ wrong  data: /d is not there
           → mount its disk

Wrong: 1. To look at: 0.";
        assert_eq!(show(&sections, false), expected);
        assert!(show(&sections, true).contains("\x1b[31m✗ wrong\x1b[0m"));
        let json = to_json(&sections);
        assert_eq!((&json["ok"], &json["findings"][1]["state"]), (&json!(false), &json!("wrong")));
        assert_eq!(
            json["findings"][0],
            json!({
                "node": 1, "about": "ports", "state": "ok", "text": "free", "advice": null,
            })
        );
    }
}
