//! `top`: shows the state and the load of the cluster, updated every second.
//!
//! ```text
//!   sample    polls each member: Status, and quorate.Insight if the member supports it
//!   figures   calculates rates, latencies and busy prefixes from two samples
//!   sizes     the largest prefixes, as lists and as a tree
//!   screen    formats the figures as lines that fit the terminal
//!   terminal  raw mode and keys; restores the terminal at the end
//! ```

mod figures;
mod sample;
mod screen;
mod sizes;
mod terminal;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::time::MissedTickBehavior;

use self::figures::Figures;
use self::sample::{Poller, Sample};
use self::terminal::{Key, Terminal};
use super::endpoint;
use crate::failure::{Failure, exit};
use crate::globals::Globals;
use crate::log;
use crate::output::{self, Format};

/// The minimum of `--interval`.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum of `--prefix-depth` that members support.
const DEPTH_MAX: i64 = 8;

/// The flags of `top`.
#[derive(Debug, clap::Args)]
pub struct Top {
    #[arg(long, help = "show all members of the cluster")]
    cluster: bool,
    #[arg(long, value_name = "string", default_value = "/")]
    #[arg(help = "separator between the parts of a key (default \"/\")")]
    delimiter: String,
    #[arg(long, value_name = "duration", default_value = "1s", value_parser = gotext::parse_duration)]
    #[arg(help = "time between two updates (default 1s)")]
    interval: Duration,
    #[arg(long, help = "print the figures of one interval and exit")]
    once: bool,
    #[arg(long, value_name = "int", default_value = "2", value_parser = gotext::parse_int)]
    #[arg(help = "number of parts in the prefixes by which keys are counted (default 2)")]
    prefix_depth: i64,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// One line of JSON per interval.
    Json,
    /// A block of text per interval.
    Text,
    /// A full screen on the terminal that is updated in place.
    Screen,
}

impl Top {
    /// Polls the members and shows the figures until the user quits.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        if self.interval < INTERVAL_MIN {
            return Err(Failure::args("--interval must be at least 100ms"));
        }
        let depth =
            u32::try_from(self.prefix_depth).ok().filter(|_| (1..=DEPTH_MAX).contains(&self.prefix_depth));
        let depth =
            depth.ok_or_else(|| Failure::args(format!("--prefix-depth must be from 1 to {DEPTH_MAX}")))?;
        let settings = globals.into_settings(&[])?;
        let form = match settings.printer.format {
            Format::Json => Form::Json,
            Format::Simple | Format::Table if self.once || !std::io::stdout().is_terminal() => Form::Text,
            Format::Simple | Format::Table => Form::Screen,
            _ => return Err(Failure::new(exit::BAD_FEATURE, "top supports only text and json")),
        };
        let endpoints = match self.cluster {
            // This needs no leader, unless the user must log in.
            true => endpoint::client_urls(&settings, pb::MemberListRequest { linearizable: false }).await?,
            false => settings.endpoints.clone(),
        };
        let poller =
            Poller::new(&settings, &endpoints, self.delimiter.into_bytes(), depth, self.interval).await?;
        // Warnings on stderr would disturb the screen. The row of the member shows the error anyway.
        let _quiet = log::quiet();
        match form {
            Form::Screen => watch(&poller, self.interval).await,
            _ => print(&poller, self.interval, form, self.once.then_some(settings.command_timeout)).await,
        }
    }
}

/// Prints the figures after each interval, or only once. `patience` is set for the latter: so long it waits for the sizes.
async fn print(
    poller: &Poller,
    interval: Duration,
    form: Form,
    patience: Option<Duration>,
) -> Result<(), Failure> {
    let once = patience.is_some();
    let began = Instant::now();
    let mut ticks = ticker(interval);
    ticks.tick().await;
    let mut before = poller.sample().await;
    loop {
        ticks.tick().await;
        let sample = poller.sample().await;
        if sample.waits_for_sizes() && patience.is_some_and(|patience| began.elapsed() < patience) {
            continue;
        }
        let figures = Figures::between(Some(&before), &sample);
        match form {
            Form::Json => {
                let text = serde_json::to_string(&figures).map_err(Failure::general)?;
                output::print_line(text)?;
            }
            _ => {
                let lines = screen::lines(&figures, None, width_of_text());
                let text: String = lines.iter().map(|line| format!("{}\n", line.text.trim_end())).collect();
                output::write(if once { text } else { text + "\n" }.as_bytes())?;
            }
        }
        if once {
            return match figures.members.iter().any(|member| member.error.is_none()) {
                true => Ok(()),
                false => Err(Failure::general("no endpoint answered: `etcdctl doctor` names the cause")),
            };
        }
        before = sample;
    }
}

/// Shows the figures on the terminal until a key or a signal ends the command.
async fn watch(poller: &Poller, interval: Duration) -> Result<(), Failure> {
    let mut terminal = Terminal::enter().map_err(Failure::general)?;
    let mut ticks = ticker(interval);
    let mut end_signal = std::pin::pin!(terminal::end_signal());
    let mut shown: Option<Figures> = None;
    let mut before: Option<Sample> = None;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let sample = tokio::select! {
                    sample = poller.sample() => sample,
                    key = terminal.key() => match key {
                        Some(Key::Resized | Key::Other) => continue,
                        Some(Key::Quit) | None => return Ok(()),
                    },
                    () = &mut end_signal => return Ok(()),
                };
                shown = Some(Figures::between(before.as_ref(), &sample));
                before = Some(sample);
            }
            key = terminal.key() => match key {
                Some(Key::Quit) | None => return Ok(()),
                Some(Key::Other) => continue,
                Some(Key::Resized) => {}
            },
            () = &mut end_signal => return Ok(()),
        }
        if let Some(figures) = &shown {
            let (width, height) = Terminal::size().map_err(Failure::general)?;
            let lines = screen::fit(screen::lines(figures, Some(interval), width), width, height);
            terminal.show(&lines).map_err(Failure::general)?;
        }
    }
}

/// The width of the terminal, or else a width that fits all columns.
fn width_of_text() -> usize {
    let size = std::io::stdout().is_terminal().then(Terminal::size).and_then(Result::ok);
    size.map(|(width, _)| width).filter(|width| *width > 0).unwrap_or(screen::WIDTH_OF_TEXT)
}

fn ticker(interval: Duration) -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
