//! `quorate completions` and `quorate man`: generate the files that packages install with the
//! binary.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args as ClapArgs, Command};
use clap_complete::{Shell, generate};

use crate::exit::{Done, Failure};

/// `quorate completions`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Completions {
    /// The shell to generate completions for
    shell: Shell,
}

/// `quorate man`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Man {
    /// The directory for the pages
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// Prints a shell completion script.
pub(crate) fn completions(args: &Completions, mut program: Command) -> Done {
    let mut script = vec![];
    generate(args.shell, &mut program, "quorate", &mut script);
    // The output may be closed.
    let _ = std::io::stdout().write_all(&script);
    Ok(())
}

/// Writes a manual page for the program, and one for each of its commands.
pub(crate) fn man(args: &Man, program: Command) -> Done {
    clap_mangen::generate_to(program, &args.dir).map_err(|error| {
        let text = format!("{} cannot be written to: {error}", args.dir.display());
        Failure::refused(text)
    })
}
