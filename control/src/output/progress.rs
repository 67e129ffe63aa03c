//! Shows the progress of a long command on standard error. A terminal gets one line that is updated in place, and a
//! pipe or a log gets plain lines.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use cairn_proto::printable::Printable;
use indicatif::{ProgressBar, ProgressStyle};

/// The width of a progress bar, in characters.
const BAR_CELLS: usize = 30;
/// Without a terminal, a line is written each time the progress advances by this many percent.
const LOGGED_PERCENT: u64 = 10;

/// The progress display of one command.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    step: Option<(String, Instant)>,
    /// The last percentage of the current step that was written to a log.
    logged: Option<u64>,
}

impl Progress {
    /// Creates a display, which has a spinner if standard error is a terminal.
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

    /// Ends the previous step and begins a new one.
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

    /// Shows the progress of the current step as text, for steps whose total amount of work is unknown.
    pub(crate) fn detail(&self, text: &str) {
        if let (Some((what, _)), Some(bar)) = (&self.step, &self.bar) {
            bar.set_message(format!("{what}: {}", Printable(text)));
        }
    }

    /// Shows the progress of a long step as a bar, with the remaining time if it is known.
    pub(crate) fn part(&mut self, done: u64, all: u64, left: Option<Duration>) {
        let Some((what, _)) = &self.step else { return };
        let percent = (done.min(all) * 100).checked_div(all).unwrap_or(0);
        let left = left
            .map_or_else(String::new, |left| format!(", about {} left", super::seconds_text(left.as_secs().max(1))));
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

    /// Prints a message that stays on the screen, without starting a new step.
    pub(crate) fn note(&self, text: &str) {
        let text = Printable(text).to_string();
        match &self.bar {
            Some(bar) => bar.println(text),
            None => eprintln!("{text}"),
        }
    }

    /// Ends the last step and removes the display.
    pub(crate) fn finish(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if let (Some((what, since)), Some(bar)) = (self.step.take(), &self.bar) {
            bar.println(format!("{what} ({:.1}s)", since.elapsed().as_secs_f64()));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
