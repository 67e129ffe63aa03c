//! What a long command is doing, on standard error: a line that changes on a terminal, plain lines in
//! a pipe or a log.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use cairn_common::printable::Printable;
use indicatif::{ProgressBar, ProgressStyle};

/// Cells of a bar.
const BAR_CELLS: usize = 30;
/// Where there is no terminal, a line is written for each of so many percent.
const LOGGED_PERCENT: u64 = 10;

/// Steps of one command.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    step: Option<(String, Instant)>,
    /// The last part of the step that was written to a log, in percent.
    logged: Option<u64>,
}

impl Progress {
    /// A display for this terminal, or for none.
    pub(crate) fn new() -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Self { bar, step: None, logged: None }
    }

    /// Ends the step before, and begins one.
    pub(crate) fn step(&mut self, what: impl Into<String>) {
        self.end();
        let what = Printable(&what.into()).to_string();
        match &self.bar {
            Some(bar) => {
                bar.reset_elapsed();
                bar.set_message(what.clone());
            }
            None => eprintln!("{what} …"),
        }
        (self.step, self.logged) = (Some((what, Instant::now())), None);
    }

    /// How far the step is.
    pub(crate) fn percent(&self, percent: f64) {
        self.detail(&format!("{percent:.0} %"));
    }

    /// The same in words, where it is not known how much there is.
    pub(crate) fn detail(&self, text: &str) {
        if let (Some((what, _)), Some(bar)) = (&self.step, &self.bar) {
            bar.set_message(format!("{what}: {}", Printable(text)));
        }
    }

    /// How far a long step is, with a bar, and how long the rest will take, if that is known.
    pub(crate) fn part(&mut self, done: u64, all: u64, left: Option<Duration>) {
        let Some((what, _)) = &self.step else { return };
        let percent = (done.min(all) * 100).checked_div(all).unwrap_or(0);
        let left = left.map_or_else(String::new, |left| format!(", about {} left", for_people(left)));
        match &self.bar {
            Some(bar) => {
                let full = BAR_CELLS * percent as usize / 100;
                let cells = format!("{}{}", "█".repeat(full), "░".repeat(BAR_CELLS - full));
                bar.set_message(format!("{what} {cells} {percent} %{left}"));
            }
            None => {
                let step = percent / LOGGED_PERCENT * LOGGED_PERCENT;
                if self.logged.is_none_or(|logged| logged < step) {
                    eprintln!("{percent} %{left}");
                    self.logged = Some(step);
                }
            }
        }
    }

    /// Something worth keeping that is not a step.
    pub(crate) fn note(&self, text: &str) {
        let text = Printable(text).to_string();
        match &self.bar {
            Some(bar) => bar.println(text),
            None => eprintln!("{text}"),
        }
    }

    /// Ends the last step and takes the display away.
    pub(crate) fn finish(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if let (Some((what, since)), Some(bar)) = (self.step.take(), &self.bar) {
            bar.println(format!("{what} ({:.1}s)", since.elapsed().as_secs_f64()));
        }
    }
}

/// A time in its largest unit.
fn for_people(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..100 => format!("{} s", seconds.max(1)),
        seconds @ 100..6000 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_said_in_their_largest_unit() {
        let said = [0, 99, 100, 5999, 6000].map(|seconds| for_people(Duration::from_secs(seconds)));
        assert_eq!(said, ["1 s", "99 s", "2 min", "100 min", "2 h"]);
    }
}
