//! `top`: a live view of the cluster.
//!
//! This file has the refresh loop. `sample` collects the data, and `page` lays it out. A member that does not answer
//! delays the screen by at most one interval.

mod keyboard;
mod metrics;
mod page;
mod sample;

use std::io::IsTerminal;
use std::time::Duration;

use super::activity::ranking::{RankingQuery, RankingView};
use crate::client::Client;
use crate::invocation::Invocation;
use keyboard::Keyboard;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::{Format, write_out};
use sample::Sample;

/// The shortest interval: each sample takes a few calls to each member.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The escape sequences that enter the alternate screen and hide the cursor, and that undo both.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";

/// Restores the terminal when it is dropped, however the command exits.
struct Screen;

impl Screen {
    fn enter() -> Result<Self, Failure> {
        write_out(ENTER_SCREEN.as_bytes())?;
        Ok(Self)
    }

    /// Draws over what is there, so that nothing flickers.
    fn draw(text: &str) -> Result<(), Failure> {
        let lines: String = text.lines().map(|line| format!("{line}\x1b[K\r\n")).collect();
        write_out(format!("\x1b[H{lines}\x1b[J").as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A closed terminal need not be restored.
        let _ = write_out(LEAVE_SCREEN.as_bytes());
    }
}

/// Returns the width of the terminal, if the output is one.
fn width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    Some(usize::from(size.ws_col)).filter(|&columns| columns > 0)
}

/// `top`
pub(crate) async fn top(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("top command accepts no arguments")?;
    let (interval, once) = (invocation.values.duration("interval"), invocation.values.is_set("once"));
    if interval < INTERVAL_MIN {
        return Err(Failure::arguments(format!("--interval is {interval:?}, expected {INTERVAL_MIN:?} at least")));
    }
    let settings = invocation.settings()?;
    let as_json = match settings.format {
        Format::Simple => false,
        Format::Json => true,
        _ => return Err(Failure::new(failure::FEATURE, "top supports only the output formats simple and json")),
    };
    let query = RankingQuery::read(&invocation, as_json)?;
    let mut interrupt = Interrupt::listen()?;
    let mut client = Client::new(&settings).await?;
    let screen = (!as_json && !once && std::io::stdout().is_terminal()).then(Screen::enter).transpose()?;
    let mut keyboard = screen.as_ref().and_then(|_| Keyboard::listen());
    if let Some(query) = query {
        return tokio::select! {
            shown = show_ranking(query.into_view(client), screen.is_some(), (!once).then_some(interval)) => shown,
            () = interrupt.wait() => Ok(()),
            () = Keyboard::quit(&mut keyboard) => Ok(()),
        };
    }

    let in_colour = screen.is_some() && std::env::var_os("NO_COLOR").is_none_or(|text| text.is_empty());
    // Rates need two samples.
    let mut before = if once { Some(Sample::take(&mut client, interval).await?) } else { None };
    loop {
        if before.is_some() {
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = interrupt.wait() => return Ok(()),
                () = Keyboard::quit(&mut keyboard) => return Ok(()),
            }
        }
        let sample = tokio::select! {
            sample = Sample::take(&mut client, interval) => sample?,
            () = interrupt.wait() => return Ok(()),
            () = Keyboard::quit(&mut keyboard) => return Ok(()),
        };
        let text = if as_json {
            page::json(&sample, before.as_ref())
        } else {
            page::text(&sample, before.as_ref(), width(), in_colour)
        };
        match screen {
            Some(_) => Screen::draw(&text)?,
            None => write_out(text.as_bytes())?,
        }
        if once {
            return Ok(());
        }
        before = Some(sample);
    }
}

/// Shows a ranking at each interval, or once if there is none.
async fn show_ranking(mut view: RankingView, is_on_screen: bool, interval: Option<Duration>) -> Result<(), Failure> {
    loop {
        let (page, completeness) = view.page().await?;
        let Some(interval) = interval else { return write_out(page.as_bytes()).and(completeness) };

        let missing = completeness.err().map(|failure| failure.message + "\n").unwrap_or_default();
        if is_on_screen {
            // A line that wraps would push the heading off the screen.
            let fitted =
                |line: &str| line.chars().take(width().unwrap_or(usize::MAX)).chain(['\n']).collect::<String>();
            Screen::draw(&(missing + &page).lines().map(fitted).collect::<String>())?;
        } else {
            eprint!("{missing}");
            write_out(page.as_bytes())?;
        }
        tokio::time::sleep(interval).await;
    }
}
