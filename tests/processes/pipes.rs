//! Backups and RDB files travel through pipes.

use std::{fs, process::Command};

use crate::common::{Cluster, ask, quorate, run};

/// Runs a line of the shell in an empty directory, and checks that it stays empty.
fn shell(line: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("set -o pipefail; quorate() {{ \"$0\" \"$@\"; }}; {line}");
    let mut bash = Command::new("bash");
    let (code, out, err) =
        run(bash.args(["-c", &script]).arg(quorate().get_program()).current_dir(dir.path()));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "`{line}` has left a file");
    (code, out + &err)
}

#[test]
fn data_reaches_another_store_through_pipes() {
    let (from, to) = (Cluster::started(1), Cluster::started(1));
    // The value is larger than a pipe's buffer.
    ask::<()>(&from, 0, &["SETRANGE", "key", "299999", "x"]);
    let (debug, node) =
        (format!("--debug http://{}", from.debug(0)), format!("--node {}", to.resp(0)));
    for line in [
        format!("quorate backup {debug} --out - | quorate restore - {node}"),
        format!(
            "quorate backup {debug} --json --out /dev/stdout | quorate restore /dev/stdin {node}"
        ),
        format!("quorate backup {debug} --out /dev/fd/3 3>&1 1>&2 | quorate restore - {node}"),
        format!("quorate export {debug} --out - | quorate import - {node}"),
        format!(
            "quorate backup {debug} --out - | quorate export --from - --out - | quorate import /dev/stdin {node}"
        ),
    ] {
        let (code, said) = shell(&line);
        assert_eq!(code, Some(0), "{line}: {said}");
        assert_eq!(ask::<u64>(&to, 0, &["STRLEN", "key"]), 300_000, "{line}");
        ask::<()>(&to, 0, &["FLUSHALL"]);
    }
    let (code, said) = shell(&format!("quorate backup {debug} --out - | quorate verify -"));
    assert!(code == Some(0) && said.contains("a whole backup"), "{said}");
}

#[test]
fn a_broken_pipe_fails_on_both_sides() {
    let cluster = Cluster::started(1);
    ask::<()>(&cluster, 0, &["SET", "key", &"x".repeat(3_000_000)]);
    let (code, said) = shell(&format!(
        "quorate backup --debug http://{} --out - | head -c 1000 | quorate verify -; echo \"codes ${{PIPESTATUS[*]}}\"",
        cluster.debug(0)
    ));
    assert!(code == Some(0) && said.contains("codes 1 0 1"), "{said}");
    assert!(said.contains("cannot be written") && said.contains("at offset"), "{said}");
}
