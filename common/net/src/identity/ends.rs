//! Warns before a certificate expires. The warning is logged once a day with the date and the action to take, and a
//! metric shows the remaining time. A process keeps running even if its certificate is expired or not yet valid,
//! because the local clock may be wrong. The process's peers decide whether to accept the certificate. There is no
//! warning about the root CA, because the root CA's dates are not enforced.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::period::{Day, Period};
use crate::transport::PeerIdentity;
use cairn_proto::clock::Clock;
use cairn_proto::protocol::Role;
use cairn_runtime::telemetry::metric_names::CERTIFICATE_LEFT_SECONDS;

const DAY_S: i64 = 24 * 3600;
/// Warnings start this long before expiry. For a short-lived certificate they start later, when a third of its lifetime
/// remains.
const WARNING_S: i64 = 180 * DAY_S;
/// The interval at which the metric is updated and the wall clock is read. The clock is polled because it may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the warning is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// A problem with the dates of a certificate, for the log or the status report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateWarning {
    /// Whether peers already reject the certificate, assuming that their clocks agree with the local one.
    pub refused: bool,
    /// The message, which states the problem, the date and the action to take.
    pub text: String,
}

/// The validity periods of a process's certificate and of the CA that signed it.
#[derive(Clone, Debug)]
pub struct CertificateEnds {
    pub(super) peer: PeerIdentity,
    pub(super) file: PathBuf,
    pub(super) own: Option<Period>,
    /// The validity of the signing CA, or `None` if no trusted CA signed the certificate.
    pub(super) authority: Option<Period>,
}

impl CertificateEnds {
    /// Returns the warning about the process's own certificate, if there is one at `now_s`.
    pub fn warning(&self, now_s: i64) -> Option<CertificateWarning> {
        let own = self.file.display();
        let renewal = renewal(self.peer.role, &self.peer.name, &format!("{own} and its key, and restart"));
        warning(self.own?, now_s, &format!("the certificate {own}"), &renewal)
    }

    /// Returns the validity of the trusted CA that signed the certificate, or `None` if there is no such CA.
    pub fn authority(&self) -> Option<Period> {
        self.authority
    }
}

/// Monitors the certificate that `newest` returns until the runtime shuts down.
pub(super) async fn watch(newest: impl Fn() -> CertificateEnds, clock: Arc<dyn Clock>) {
    let mut logged: Option<Duration> = None;
    loop {
        let (ends, now_s, now) = (newest(), clock.wall().seconds, clock.monotonic());
        for (label, period) in [("own", ends.own), ("authority", ends.authority)] {
            if let Some(period) = period {
                metrics::gauge!(CERTIFICATE_LEFT_SECONDS, "certificate" => label).set(period.left_s(now_s) as f64);
            }
        }
        if logged.is_none_or(|last| now.saturating_sub(last) >= LOG_INTERVAL) {
            logged = Some(now);
            if let Some(CertificateWarning { refused, text }) = ends.warning(now_s) {
                if refused { tracing::error!("{text}") } else { tracing::warn!("{text}") }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns instructions for replacing a member's certificate. `place` describes the files that the new files must
/// replace.
pub(super) fn renewal(role: Role, name: &str, place: &str) -> String {
    let role = role.as_str();
    format!(
        "issue a new certificate in the directory that has the CA's key (mkdir -p old && mv {name}.pem {name}.key \
         old/ && cairnctl cluster issue --dir . --role {role} --name {name}), then install both files in place of \
         {place}"
    )
}

/// Returns the warning about a certificate at `now_s`, or `None` if it is valid and not about to expire.
pub(super) fn warning(period: Period, now_s: i64, what: &str, advice: &str) -> Option<CertificateWarning> {
    let (from, until, today) = (Day(period.from_s), Day(period.until_s), Day(now_s));
    let left_s = period.left_s(now_s);
    let (refused, text) = if now_s < period.from_s {
        let text = format!(
            "{what} is not valid before {from}, and this machine's clock says {today}: set the clock. If it is \
             correct, the clock of the machine that issued the certificate was wrong: {advice}"
        );
        (true, text)
    } else if left_s < 0 {
        (
            true,
            format!(
                "{what} expired on {until} and is no longer accepted (this machine's clock says {today}): \
                        {advice}"
            ),
        )
    } else if left_s < WARNING_S.min(period.until_s.saturating_sub(period.from_s) / 3) {
        (
            false,
            format!("{what} expires on {until}, in {} days, and will be rejected after that: {advice}", left_s / DAY_S),
        )
    } else {
        return None;
    };
    Some(CertificateWarning { refused, text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::ClusterId;

    #[test]
    fn a_warning_comes_in_time_and_says_the_day() {
        let period = Period { from_s: 0, until_s: 3650 * DAY_S };
        let at = |day: i64| warning(period, day * DAY_S, "it", "do this");
        assert_eq!(at(100), None);
        assert_eq!(at(3469), None);
        let near = at(3500).expect("a warning");
        assert!(
            !near.refused && near.text.contains("1979-12-30, in 150 days") && near.text.contains("do this"),
            "{near:?}"
        );
        let over = at(3700).expect("an error");
        assert!(
            over.refused && over.text.contains("expired on 1979-12-30") && over.text.contains("1980-02-18"),
            "{over:?}"
        );
        let early = at(-1).expect("an error");
        assert!(
            early.refused && early.text.contains("set the clock") && early.text.contains("1969-12-31"),
            "{early:?}"
        );
        // A certificate that is valid for only a month must not cause warnings during its whole lifetime.
        let month = Period { from_s: 0, until_s: 30 * DAY_S };
        assert!(warning(month, 10 * DAY_S, "it", "").is_none());
        assert!(warning(month, 21 * DAY_S, "it", "").is_some());
        for now_s in [i64::MIN, i64::MAX] {
            assert!(warning(period, now_s, "it", "").is_some_and(|warning| warning.refused));
        }
    }

    /// A clock that follows tokio's paused time, which advances whenever all tasks sleep.
    struct Sleeping(tokio::time::Instant);

    impl Clock for Sleeping {
        fn wall(&self) -> Timestamp {
            Timestamp { seconds: 3500 * DAY_S, nanos: 0 }.plus(self.monotonic())
        }
        fn monotonic(&self) -> Duration {
            self.0.elapsed()
        }
    }

    #[derive(Clone, Default)]
    struct Lines(Arc<parking_lot::Mutex<Vec<u8>>>);

    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_says_it_once_a_day() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).finish();
        let _default = tracing::subscriber::set_default(subscriber);
        let peer = PeerIdentity { cluster: ClusterId::random(), role: Role::Chunk, name: "chunk7".into() };
        let own = Some(Period { from_s: 0, until_s: 3650 * DAY_S });
        let ends = CertificateEnds { peer, file: "/etc/cairn/chunk7.pem".into(), own, authority: None };
        cairn_runtime::task::spawn(watch(move || ends.clone(), Arc::new(Sleeping(tokio::time::Instant::now()))));
        tokio::time::sleep(Duration::from_secs(200 * DAY_S as u64 + 60)).await;
        let text = String::from_utf8(lines.0.lock().clone()).unwrap();
        let days = |level: &str| text.lines().filter(|line| line.contains(level)).count();
        assert!((149..=151).contains(&days(" WARN ")) && (50..=52).contains(&days(" ERROR ")), "{text}");
        assert!(text.contains("--role chunk --name chunk7") && text.contains("/etc/cairn/chunk7.pem"), "{text}");
    }
}
