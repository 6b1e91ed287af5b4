//! `quorate sim`: simulates whole clusters in virtual time, with injected faults.

use std::{
    fs,
    io::{self, IsTerminal, Write as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use clap::{ArgGroup, Args as ClapArgs};
use quorate_node::config::Engine;
use quorate_sim::Violation;
use quorate_sim::chaos::{
    Failed, Plan, Played, Profile, Schedule, play, play_hashed, play_traced, shrink, transcript,
};
use rand::{TryRng, rngs::SysRng};
use serde_json::json;

use crate::clock;
use crate::exit::{Done, Failure, Kind, print};
use crate::output::thousands;

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 no violation; 1 violation: the output says what to do next; \
    2 usage, or FILE is not a schedule; 3 the history was too hard to judge. docs/internals/testing.md explains the faults, the rules that are \
    checked, and how to investigate a violation";

/// The time limit for shrinking a failing run.
const SHRINK: Duration = Duration::from_secs(120);
/// How many lines of a transcript are drawn.
const TRANSCRIPT_LINES: usize = 400;
/// The interval between progress updates of a soak.
const PROGRESS: Duration = Duration::from_millis(500);

/// `quorate sim`.
#[derive(Debug, ClapArgs)]
#[command(group = ArgGroup::new("what").args(["soak", "replay", "seeds"]))]
pub(crate) struct Args {
    /// The engine: paxos or raft [default: paxos; a soak alternates between both]
    #[arg(long)]
    engine: Option<Engine>,
    /// The seed of the run, or the first of several [default: 1; random for a soak]
    #[arg(long)]
    seed: Option<u64>,
    /// Total number of operations and faults per run
    #[arg(long, default_value_t = 400)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    steps: u32,
    /// The faults to inject
    #[arg(long, value_name = "PROFILE", default_value = "swarm", help = faults_help())]
    faults: Profile,
    /// Number of servers [default: 3 or 5, depending on the seed]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=9))]
    servers: Option<u32>,
    /// Number of groups to shard the store over; 0 disables sharding. By default a soak shards one
    /// run in three
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=16))]
    groups: Option<u32>,
    /// Begin unsharded on three servers, while others join and leave. By default a soak does so in
    /// one run in three
    #[arg(long, conflicts_with = "groups")]
    grow: bool,
    /// Run consecutive seeds for this long, or until one fails
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    soak: Option<Duration>,
    /// Number of seeds to run
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Number of threads for a soak [default: all cores]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    jobs: Option<u32>,
    /// Replay the schedule that a failed run saved in FILE
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Write a trace of the run, including every message, to FILE
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Directory for the files of a failed run
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

fn faults_help() -> String {
    format!("The faults to inject: {}", Profile::HELP)
}

fn minutes(text: &str) -> Result<Duration, Failure> {
    let minutes: f64 = text.parse().map_err(|_| Failure::usage("expected a number of minutes"))?;
    if !(minutes > 0.0 && minutes <= 1e6) {
        return Err(Failure::usage("expected a number of minutes above 0, and at most a million"));
    }
    Ok(Duration::from_secs_f64(minutes * 60.0))
}

/// Runs `quorate sim`.
pub(crate) fn run(args: Args) -> Done {
    // Fail before the run, so that its results cannot be lost.
    make_folder(&args.out)?;
    match (&args.replay, args.soak.is_some() || args.seeds.is_some()) {
        (Some(path), _) => replay(&args, path),
        (None, true) => soak(&args),
        (None, false) => once(&args),
    }
}

fn plan(args: &Args, engine: Engine, seed: u64) -> Plan {
    let (steps, faults) = (args.steps as usize, args.faults.clone());
    let several = args.soak.is_some() || args.seeds.is_some();
    let by_seed = if several && seed.is_multiple_of(3) { 3 } else { 0 };
    let groups = args.groups.unwrap_or(by_seed);
    let grows = args.grow || several && args.groups.is_none() && seed % 3 == 1;
    Plan { engine, seed, steps, faults, servers: args.servers, groups, grows }
}

fn once(args: &Args) -> Done {
    let (engine, seed) = (args.engine.unwrap_or_default(), args.seed.unwrap_or(1));
    let schedule = Schedule::draw(&plan(args, engine, seed));
    one(args, &schedule, &format!("seed {seed} on {engine}"))
}

fn replay(args: &Args, path: &Path) -> Done {
    let name = path.display();
    let text = fs::read_to_string(path)
        .map_err(|error| Failure::usage(format!("{name} cannot be read: {error}")))?;
    let schedule = Schedule::parse(&text)
        .map_err(|error| Failure::usage(format!("{name}: {error}; nothing was run")))?;
    one(args, &schedule, &name.to_string())
}

/// Runs one schedule and reports the result.
fn one(args: &Args, schedule: &Schedule, name: &str) -> Done {
    let begun = clock::now();
    let (played, lines) = match &args.trace {
        Some(_) => play_traced(schedule),
        None => (play_hashed(schedule), vec![]),
    };
    let took = clock::now().duration_since(begun);
    if let Some(path) = &args.trace {
        write(path, &String::from_iter(lines.iter().map(|line| format!("{line}\n"))))?;
    }
    match played {
        Ok(played) => {
            let text = format!("{name}: {}", sentence(&played, took));
            let _ = print(args.json, &story(&played, took), &text);
            Ok(())
        }
        Err(failed) => Err(report(args, schedule, &failed, name)),
    }
}

/// Formats the hash of a run. [`one`] always computes it.
fn trace(played: &Played) -> String {
    format!("{:016x}", played.hash.unwrap_or_default())
}

fn story(played: &Played, took: Duration) -> serde_json::Value {
    json!({
        "verdict": "no violation",
        "answered": played.answered,
        "unanswered": played.unanswered,
        "faults": played.faults,
        "simulated_seconds": played.simulated.as_secs_f64(),
        "seconds": took.as_secs_f64(),
        "events": played.events,
        "trace": trace(played),
    })
}

fn sentence(played: &Played, took: Duration) -> String {
    format!(
        "no violation; {} operations, {} faults, {:.1} simulated s in {:.2} s\ntrace {} of {} events",
        thousands(played.answered),
        thousands(played.faults),
        played.simulated.as_secs_f64(),
        took.as_secs_f64(),
        trace(played),
        thousands(played.events),
    )
}

/// Totals over all runs of a soak.
#[derive(Default)]
struct Sum {
    runs: AtomicU64,
    answered: AtomicU64,
    faults: AtomicU64,
    simulated_ms: AtomicU64,
    /// Runs whose history was too hard to check.
    unjudged: AtomicU64,
}

impl Sum {
    fn add(&self, played: &Played) {
        self.runs.fetch_add(1, Relaxed);
        self.answered.fetch_add(played.answered, Relaxed);
        self.faults.fetch_add(played.faults, Relaxed);
        self.simulated_ms.fetch_add(played.simulated.as_millis() as u64, Relaxed);
    }

    fn json(&self, took: Duration, jobs: u32) -> serde_json::Value {
        let (runs, simulated) =
            (self.runs.load(Relaxed), self.simulated_ms.load(Relaxed) as f64 / 1e3);
        json!({
            "seeds": runs,
            "operations": self.answered.load(Relaxed),
            "faults": self.faults.load(Relaxed),
            "unjudged": self.unjudged.load(Relaxed),
            "seconds": took.as_secs_f64(),
            "jobs": jobs,
            "seeds_per_second": runs as f64 / took.as_secs_f64(),
            "simulated_seconds": simulated,
            "simulated_per_second_and_core": simulated / took.as_secs_f64() / f64::from(jobs),
        })
    }

    fn text(&self, took: Duration, jobs: u32) -> String {
        let seconds = took.as_secs_f64().max(0.001);
        let (runs, simulated) =
            (self.runs.load(Relaxed), self.simulated_ms.load(Relaxed) as f64 / 1e3);
        let unjudged = match self.unjudged.load(Relaxed) {
            0 => String::new(),
            some => format!("; {some} histories were too hard to judge"),
        };
        format!(
            "{} seeds, {} operations, {} faults in {seconds:.0} s: {:.1} seeds/s, {:.0} simulated s \
             per second and core{unjudged}",
            thousands(runs),
            thousands(self.answered.load(Relaxed)),
            thousands(self.faults.load(Relaxed)),
            runs as f64 / seconds,
            simulated / seconds / f64::from(jobs),
        )
    }
}

fn soak(args: &Args) -> Done {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let jobs = args.jobs.unwrap_or(cores);
    let engines: Vec<Engine> = args.engine.map_or(Engine::ALL.to_vec(), |engine| vec![engine]);
    let (begun, sum, next) = (clock::now(), Sum::default(), AtomicU64::new(0));
    let runs_max = args.seeds.map(|seeds| seeds * engines.len() as u64);
    // Start at a random seed, so that successive soaks cover different runs.
    let drawn = || SysRng.try_next_u64().map_or(1, |number| 1 + number % (1 << 40));
    let first = args.seed.unwrap_or_else(|| if args.soak.is_some() { drawn() } else { 1 });
    if args.soak.is_some() {
        let _ = writeln!(io::stderr(), "starting with seed {first}");
    }
    let failed = std::sync::Mutex::new(None::<(Schedule, Failed)>);
    let is_over = |run: u64| {
        let late = args.soak.is_some_and(|soak| clock::now().duration_since(begun) >= soak);
        let found = failed.lock().map_or(true, |failed| failed.is_some());
        late || found || runs_max.is_some_and(|max| run >= max)
    };
    std::thread::scope(|scope| {
        let work = || loop {
            let run = next.fetch_add(1, Relaxed);
            if is_over(run) {
                return;
            }
            // Each seed with each engine, in turn.
            let engine = engines[(run % engines.len() as u64) as usize];
            let seed = first + run / engines.len() as u64;
            let schedule = Schedule::draw(&plan(args, engine, seed));
            match play(&schedule) {
                Ok(played) => sum.add(&played),
                Err(Failed { violation: Violation { unjudged: Some(history), .. }, .. }) => {
                    sum.unjudged.fetch_add(1, Relaxed);
                    let name = format!("seed {seed} on {engine}");
                    let _ =
                        writeln!(io::stderr(), "{}", unjudged(args, &schedule, &history, &name));
                }
                Err(found) => {
                    if let Ok(mut failed) = failed.lock() {
                        failed.get_or_insert((schedule, found));
                    }
                }
            }
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let is_terminal = io::stderr().is_terminal();
        let mut last_report = clock::now();
        while workers.iter().any(|worker| !worker.is_finished()) {
            clock::pause(Duration::from_millis(20));
            // A terminal updates one line in place. A log gets a new line, less often.
            let pause = if is_terminal { PROGRESS } else { 60 * PROGRESS };
            if clock::now().duration_since(last_report) >= pause {
                last_report = clock::now();
                let (front, end) = if is_terminal { ("\r\x1b[K", "") } else { ("", "\n") };
                let text = sum.text(clock::now().duration_since(begun), jobs);
                let _ = write!(io::stderr(), "{front}{text}{end}");
            }
        }
        if is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    });
    let took = clock::now().duration_since(begun);
    let found = failed.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    if let Some((schedule, failed)) = found {
        let name = format!("seed {} on {}", schedule.seed, schedule.engine);
        return Err(report(args, &schedule, &failed, &name));
    }
    let engines = engines.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
    let mut story = sum.json(took, jobs);
    story["verdict"] = json!("no violation");
    let _ = print(args.json, &story, &format!("{engines}: no violation; {}", sum.text(took, jobs)));
    Ok(())
}

/// Saves a history that was too hard to check. Returns instructions to check it with more time and
/// memory.
fn unjudged(args: &Args, schedule: &Schedule, history: &[u8], name: &str) -> String {
    let file = args.out.join(format!("sim-{}-{}.jsonl", schedule.engine, schedule.seed));
    let next = match fs::write(&file, history) {
        Ok(()) => format!("quorate check {} --budget 600 --memory 8192", file.display()),
        Err(error) => format!("{} cannot be written: {error}", file.display()),
    };
    format!(
        "{name}: no violation was found, but its history was too hard to judge in a few seconds: {next}"
    )
}

/// Reports a violation, shrinks the run, and saves it for replay.
fn report(args: &Args, schedule: &Schedule, failed: &Failed, name: &str) -> Failure {
    if let Some(history) = &failed.violation.unjudged {
        return Failure::new(Kind::Unknown, unjudged(args, schedule, history, name));
    }
    let rule = failed.violation.rule.clone();
    let at = failed.at.as_secs_f64();
    let mut text = format!("{name}: VIOLATION after {at:.3} simulated s\n{}\n", failed.violation);
    if args.replay.is_none() {
        text += &format!("replay: {}\n", command(args, schedule));
    }
    let begun = clock::now();
    let is_terminal = io::stderr().is_terminal();
    let short = shrink(schedule, &rule, |left| {
        if is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[Kshrinking: {left} steps");
        }
        clock::now().duration_since(begun) < SHRINK
    });
    if is_terminal {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    let (played, lines) = play_traced(&short);
    let violation = played.as_ref().err().unwrap_or(failed).violation.to_string();
    let stem = format!("sim-{}-{}-{rule}", schedule.engine, schedule.seed);
    let (file, drawing) =
        (args.out.join(format!("{stem}.json")), args.out.join(format!("{stem}.txt")));
    let drawn = transcript(&lines, short.servers, TRANSCRIPT_LINES);
    let story = format!("{violation}\n\n{drawn}");
    let saved = write(&file, &short.to_json()).and_then(|()| write(&drawing, &story));
    text += &format!(
        "{} of {} steps suffice, {} of them faults\n",
        short.steps.len(),
        schedule.steps.len(),
        short.faults()
    );
    text += &match &saved {
        Ok(()) => format!(
            "the steps are in {}, and their transcript is in {}\n\
             replay: quorate sim --replay {2}\n\
             step through it: quorate view {2}",
            file.display(),
            drawing.display(),
            file.display()
        ),
        Err(failure) => failure.text.clone(),
    };
    let story = json!({
        "verdict": "violation",
        "rule": rule,
        "violation": violation,
        "engine": schedule.engine.to_string(),
        "seed": schedule.seed,
        "steps": short.steps.len(),
        "schedule": file,
        "transcript": drawing,
    });
    let _ = print(args.json, &story, &text);
    Failure::refused("").silent()
}

/// Returns the command that reproduces the run.
fn command(args: &Args, schedule: &Schedule) -> String {
    let (engine, seed, steps) = (schedule.engine, schedule.seed, args.steps);
    let mut words = vec![format!("quorate sim --engine {engine} --seed {seed} --steps {steps}")];
    words.push(format!("--faults {}", args.faults));
    words.extend(args.servers.map(|servers| format!("--servers {servers}")));
    // Only a soak shards by default, so a single run needs the flag.
    words.extend(schedule.growth.map(|_| "--grow".to_string()));
    words.extend(schedule.divided.map(|layout| format!("--groups {}", layout.groups)));
    words.join(" ")
}

fn make_folder(path: &Path) -> Done {
    fs::create_dir_all(path).map_err(|error| {
        Failure::usage(format!("{} cannot be created: {error}; see --out", path.display()))
    })
}

fn write(path: &Path, text: &str) -> Done {
    fs::write(path, text).map_err(|error| {
        Failure::usage(format!("{} cannot be written: {error}; see --out", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    fn parse(words: &str) -> Args {
        Command::try_parse_from(words.split(' ').skip(1)).expect("a command").args
    }

    /// A soak shards some runs and uses both engines.
    #[test]
    fn printed_command_reproduces_the_simulation() {
        for words in
            ["quorate sim --soak 1", "quorate sim --seeds 9 --steps 60 --servers 5 --faults loss"]
        {
            let args = parse(words);
            for (engine, seed) in Engine::ALL.into_iter().flat_map(|e| [(e, 3), (e, 4)]) {
                let schedule = Schedule::draw(&plan(&args, engine, seed));
                assert_eq!(schedule.divided.is_some(), seed == 3);
                let again = parse(&command(&args, &schedule));
                let engine = again.engine.expect("it is said");
                let repeated =
                    Schedule::draw(&plan(&again, engine, again.seed.expect("it is said")));
                assert_eq!(repeated, schedule);
            }
        }
    }
}
