//! A client's space reservation (`SpaceReservation`) is its share of the chunk servers' write reserve. The reservation
//! limits how much written data the client may acknowledge before the data is committed. Each such byte is charged to
//! the reservation before it is buffered, and stays charged for as long as it may still be uploaded. Keep-alives report
//! and renew the reservation.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::limits::{CHUNK_HEARTBEAT_INTERVAL, CHUNK_SERVER_TIMEOUT};
use cairn_proto::protocol::write_reserve::{ReserveReport, ReserveShare};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The reservation that a client requests while it does not write, so that it can start writing, in bytes.
const IDLE_BYTES: u64 = 4 << 20;
/// How long the client keeps requesting its maximum reservation after a write has needed a larger reservation.
const WRITER_WINDOW: Duration = Duration::from_secs(10);
/// The maximum time that a write waits for the leader to increase a reservation that is too small for the write.
const GROWTH_TIMEOUT: Duration = Duration::from_millis(100);
/// The minimum time for which a client treats the disks as full after it has encountered full disks. If a keep-alive is
/// sent within this time, the client ignores any free space that the response reports. Such a response may be based on
/// heartbeats that the chunk servers sent before the disks became full.
const FULL_AT_LEAST: Duration = CHUNK_SERVER_TIMEOUT.saturating_add(CHUNK_HEARTBEAT_INTERVAL);

/// A client's space reservation, and the bytes that are charged to it.
#[derive(Debug, Default)]
pub struct SpaceReservation {
    state: Mutex<State>,
    /// Notified when bytes are released or the reservation changes.
    changed: Notify,
    /// Notified when the reservation runs low, so that the client commits its data.
    pressed: Notify,
    /// Notified when the client should request a larger reservation immediately.
    needs_more: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The client's own upper limit, in bytes.
    usual_limit: Option<u64>,
    /// A further limit that applies only for a while.
    temporary_limit: Option<u64>,
    used: u64,
    granted: u64,
    /// When the client last encountered full disks, on the clock that keep-alives use.
    full_since: Option<Duration>,
    /// Whether the client has needed a larger reservation since the last report.
    wishes: bool,
    writing_until: Duration,
    number: u64,
    /// Whether the latest keep-alive requested the maximum reservation (`limit`).
    asks_all: bool,
    /// Whether the latest response belongs to a keep-alive that requested the maximum reservation.
    all_answered: bool,
}

/// The outcome of an attempt to charge bytes.
enum Attempt {
    Charged,
    /// The bytes will fit once other writes have released some space.
    Later,
    /// The bytes may fit if the leader increases the reservation.
    Asked,
    /// The bytes do not fit, and requesting a larger reservation would not help at present.
    Refused,
}

impl State {
    /// Returns the largest reservation that the client uses or requests, in bytes.
    fn limit(&self) -> u64 {
        self.usual_limit.unwrap_or(u64::MAX).min(self.temporary_limit.unwrap_or(u64::MAX))
    }

    fn limit_now(&self) -> u64 {
        if self.full_since.is_some() { 0 } else { self.granted.min(self.limit()) }
    }

    fn is_pressed(&self) -> bool {
        self.used > self.limit_now() / 2
    }
}

impl SpaceReservation {
    /// Sets the client's own upper limit, in bytes. The client never uses or requests more than this.
    pub fn set_limit(&self, bytes: u64) {
        self.state.lock().usual_limit = Some(bytes);
    }

    /// Lowers the limit to at most `bytes` until this function is called with `None`.
    pub(crate) fn throttle(&self, bytes: Option<u64>) {
        self.state.lock().temporary_limit = bytes;
        self.changed.notify_waiters();
    }

    /// Returns the number of reports that have been built.
    pub(super) fn reports(&self) -> u64 {
        self.state.lock().number
    }

    /// Continues after the reports of a predecessor. The leader ignores a report whose number is not new.
    pub(super) fn continue_after(&self, reports: u64) {
        self.state.lock().number = reports;
    }

    /// Gives up the whole reservation, unless bytes are charged to it. Returns whether it has done so.
    pub(super) fn give_up(&self) -> bool {
        let mut state = self.state.lock();
        if state.used == 0 {
            (state.granted, state.all_answered) = (0, false);
        }
        state.used == 0
    }

    /// Returns the number of bytes that are charged.
    pub fn used(&self) -> u64 {
        self.state.lock().used
    }

    /// Returns the size of the reservation in bytes, even if the client cannot use all of it.
    pub fn granted(&self) -> u64 {
        self.state.lock().granted
    }

    /// Returns whether the client has encountered full disks. In that state, nothing can be charged.
    pub fn is_full(&self) -> bool {
        self.state.lock().full_since.is_some()
    }

    /// Returns whether more than half of the reservation is used. If so, the client should commit the data that it has
    /// already uploaded.
    pub fn is_pressed(&self) -> bool {
        self.state.lock().is_pressed()
    }

    /// Waits until a write finds that the reservation is running low.
    pub async fn pressure(&self) {
        self.pressed.notified().await;
    }

    /// Records that the client encountered full disks at `now`, on the clock that keep-alives use. Nothing more can be
    /// charged after this returns. Returns true if the disks were not already marked as full.
    pub fn mark_full(&self, now: Duration) -> bool {
        let is_new = {
            let mut state = self.state.lock();
            state.granted = 0;
            state.full_since.replace(now).is_none()
        };
        // Wake the writes that are waiting for space, so that they see that buffering is no longer allowed.
        self.changed.notify_waiters();
        self.needs_more.notify_one();
        is_new
    }

    /// Charges `bytes` if they fit into the reservation now.
    pub fn try_charge(self: &Arc<Self>, bytes: u64) -> Option<Charge> {
        matches!(self.attempt(bytes), Attempt::Charged).then(|| Charge::of(self.clone(), bytes))
    }

    /// Charges bytes that the client has acknowledged already, even if they exceed the reservation.
    pub(crate) fn charge_acknowledged(self: &Arc<Self>, bytes: u64) -> Charge {
        self.state.lock().used += bytes;
        Charge::of(self.clone(), bytes)
    }

    /// Charges `bytes` to the reservation. If the bytes do not fit, the function waits for space, but only if waiting
    /// can help. Space becomes available when other writes are committed, or when the next keep-alive enlarges the
    /// reservation. Returns `None` if the bytes cannot be buffered now. The caller is responsible for any timeout.
    pub async fn charge(self: &Arc<Self>, bytes: u64) -> Option<Charge> {
        let asking = tokio::time::sleep(GROWTH_TIMEOUT);
        tokio::pin!(asking);
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match self.attempt(bytes) {
                Attempt::Charged => return Some(Charge::of(self.clone(), bytes)),
                Attempt::Refused => return None,
                Attempt::Later => changed.await,
                Attempt::Asked => tokio::select! {
                    () = changed => {}
                    () = &mut asking => return None,
                },
            }
        }
    }

    fn attempt(&self, bytes: u64) -> Attempt {
        let mut state = self.state.lock();
        let limit = state.limit_now();
        let fits = state.used.checked_add(bytes).is_some_and(|used| used <= limit);
        if fits {
            state.used += bytes;
        }
        let pressed = state.is_pressed();
        if pressed {
            self.pressed.notify_one();
        }
        let is_tight = !fits || state.used > limit / 4;
        if is_tight && state.full_since.is_none() {
            state.wishes = true;
            if limit < state.limit() && !state.all_answered {
                self.needs_more.notify_one();
            }
        }
        match fits {
            true => Attempt::Charged,
            false if bytes <= limit => Attempt::Later,
            false if state.full_since.is_none() && !state.all_answered && bytes <= state.limit() => Attempt::Asked,
            false => Attempt::Refused,
        }
    }

    /// Releases charged bytes.
    fn release(&self, bytes: u64) {
        {
            let mut state = self.state.lock();
            debug_assert!(state.used >= bytes, "released what was not charged");
            state.used = state.used.saturating_sub(bytes);
        }
        self.changed.notify_waiters();
    }

    /// Waits until the client should request a larger reservation.
    pub(super) async fn needs_more(&self) {
        self.needs_more.notified().await;
    }

    /// Builds the reservation report for a keep-alive that is sent at `now`. Only one report may be outstanding. After
    /// this call, the caller must ignore any late response to an earlier report.
    pub fn report(&self, now: Duration) -> ReserveReport {
        let mut state = self.state.lock();
        state.number += 1;
        if std::mem::take(&mut state.wishes) {
            state.writing_until = now + WRITER_WINDOW;
        }
        let full = state.full_since.is_some();
        let is_writing = state.writing_until > now;
        state.asks_all = is_writing && !full;
        let wanted = match (full, is_writing) {
            (true, _) => 0,
            (false, true) => state.limit(),
            (false, false) => state.limit().min(IDLE_BYTES),
        };
        ReserveReport { number: state.number, held: state.granted.max(state.used), wanted, full }
    }

    /// Processes the response to the latest report, which was sent at `sent`. If `share` is `None`, the reservation
    /// stays unchanged.
    pub fn answered(&self, sent: Duration, share: Option<ReserveShare>) {
        {
            let mut state = self.state.lock();
            state.all_answered = state.asks_all;
            let Some(share) = share else { return };
            if let Some(since) = state.full_since
                && !share.full
                && sent > since + FULL_AT_LEAST
            {
                state.full_since = None;
                tracing::info!("the cluster has free space again; buffering of writes resumes");
            }
            state.granted = if state.full_since.is_some() { 0 } else { share.granted };
        }
        self.changed.notify_waiters();
    }
}

/// Bytes that are charged to a [`SpaceReservation`]. They are released when this value is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    /// The reservation. It can be `None` only while no bytes are charged.
    reservation: Option<Arc<SpaceReservation>>,
    bytes: u64,
}

impl Charge {
    /// Wraps bytes that were already charged to `reservation`.
    fn of(reservation: Arc<SpaceReservation>, bytes: u64) -> Self {
        Self { reservation: Some(reservation), bytes }
    }

    /// Returns the number of charged bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Merges another charge into this one. Both must belong to the same reservation.
    pub fn absorb(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        if self.reservation.is_none() {
            self.reservation = other.reservation.take();
        }
    }

    /// Moves `bytes` bytes of this charge into a new charge. If this charge is smaller than `bytes`, all of it is
    /// moved.
    pub fn split(&mut self, bytes: u64) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { reservation: self.reservation.clone(), bytes }
    }

    /// Releases the part of the charge that exceeds `bytes`.
    pub fn cut_to(&mut self, bytes: u64) {
        let _given_back = self.split(self.bytes.saturating_sub(bytes));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(reservation) = self.reservation.take().filter(|_| self.bytes > 0) {
            reservation.release(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn share(granted: u64) -> Option<ReserveShare> {
        Some(ReserveShare { granted, full: false })
    }

    fn granted(bytes: u64) -> Arc<SpaceReservation> {
        let reservation = Arc::new(SpaceReservation::default());
        reservation.set_limit(1000);
        reservation.report(SECOND);
        reservation.answered(SECOND, share(bytes));
        reservation
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_charged_beyond_the_grant() {
        let reservation = granted(0);
        assert!(reservation.try_charge(1).is_none());
        assert!(reservation.charge(1).await.is_none(), "no answer came in time");
        assert_eq!(reservation.report(SECOND), ReserveReport { number: 2, held: 0, wanted: 1000, full: false });
        reservation.answered(SECOND, share(100));
        let charge = reservation.try_charge(60).unwrap();
        assert!(reservation.try_charge(41).is_none());
        assert!(reservation.charge(101).await.is_none(), "all was asked for, and this is what there is");
        reservation.answered(SECOND, share(10));
        assert_eq!(
            (reservation.report(SECOND).held, reservation.is_pressed()),
            (60, true),
            "held until it is released"
        );
        assert!(reservation.try_charge(1).is_none());
        drop(charge);
        assert_eq!((reservation.report(SECOND).held, reservation.used()), (10, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_mount_asks_for_little_and_a_writer_at_once_for_all() {
        let reservation = Arc::new(SpaceReservation::default());
        reservation.set_limit(64 << 20);
        assert_eq!(reservation.report(SECOND).wanted, IDLE_BYTES);
        reservation.answered(SECOND, share(IDLE_BYTES));
        let first = reservation.try_charge(3 << 20).unwrap();
        tokio::time::timeout(SECOND, reservation.needs_more()).await.expect("half of it is used: asks at once");
        let waiter = cairn_runtime::task::spawn({
            let reservation = reservation.clone();
            async move { reservation.charge(20 << 20).await }
        });
        tokio::task::yield_now().await;
        assert_eq!(reservation.report(SECOND).wanted, 64 << 20);
        reservation.answered(SECOND, share(64 << 20));
        let second = waiter.await.unwrap().expect("granted while it waited");
        drop((first, second));
        assert_eq!(reservation.report(SECOND).wanted, 64 << 20);
        assert_eq!(reservation.report(SECOND * 20).wanted, IDLE_BYTES);
    }

    #[test]
    fn a_throttle_outlasts_changes_of_the_limit() {
        let reservation = granted(1000);
        reservation.throttle(Some(100));
        reservation.set_limit(500);
        assert!(reservation.try_charge(100).is_some() && reservation.try_charge(101).is_none());
        reservation.throttle(None);
        assert!(reservation.try_charge(500).is_some() && reservation.try_charge(501).is_none());
    }

    #[tokio::test]
    async fn full_disks_end_buffering_until_a_late_enough_answer() {
        let reservation = granted(1000);
        let charge = reservation.try_charge(700).unwrap();
        assert!(reservation.mark_full(SECOND * 10) && !reservation.mark_full(SECOND * 10));
        assert!(reservation.charge(1).await.is_none());
        assert_eq!(reservation.report(SECOND * 11), ReserveReport { number: 2, held: 700, wanted: 0, full: true });
        reservation.answered(SECOND * 11, share(0));
        assert!(reservation.is_full(), "made of reports of before");
        reservation.answered(SECOND * 14, Some(ReserveShare { granted: 0, full: true }));
        assert!(reservation.is_full());
        reservation.answered(SECOND * 14, share(500));
        assert!(!reservation.is_full() && reservation.try_charge(1).is_none());
        drop(charge);
        assert!(reservation.try_charge(500).is_some());
    }
}
