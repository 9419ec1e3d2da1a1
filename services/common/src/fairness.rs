//! Shares a server's time fairly between a client with heavy requests and the other clients.
//!
//! Connections take turns, but a request runs to its end. With turns alone, a client that awaits
//! each reply would get one short request for each heavy one. So after repeated heavy requests a
//! connection pauses: for as long as its request took, and only while the others use that time.
//!
//! A pause can end at any moment. The server therefore keeps a paused connection ready, and does
//! not sleep.

use std::time::{Duration, Instant};

/// A light request counts as using the server for this long: about a round trip in a local network.
const REQUEST_TIME: Duration = Duration::from_micros(150);
/// The others have this fraction of the heavy request's time to send their next requests.
const GRACE_DIVISOR: u32 = 8;
/// The longest gap in their requests that a pause outlasts. It covers a write to a fast disk.
const MAX_GAP: Duration = Duration::from_millis(1);
/// The time of a request includes waits for disks and peers, which delay nobody else.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// A connection counts as heavy for this long after a heavy request.
const HEAVY_PERIOD: Duration = Duration::from_secs(2);

/// The requests of connections that are not heavy.
#[derive(Debug, Default)]
pub struct LightRequests {
    count: u64,
}

/// One connection's share of the server's time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    last_heavy: Option<Mark>,
    pause: Option<Pause>,
}

/// A time, and the number of light requests that were known when it was set.
#[derive(Clone, Copy, Debug)]
struct Mark {
    time: Instant,
    light_count: u64,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    length: Duration,
    /// Until when the others use the server. `None` until the pause delays a request.
    busy_until: Option<Mark>,
}

impl LightRequests {
    fn mark(&self, time: Instant) -> Mark {
        Mark {
            time,
            light_count: self.count,
        }
    }
}

impl Pace {
    /// Records that a request of the connection was taken.
    #[inline]
    pub fn note_request(&self, light: &mut LightRequests, now: Instant) {
        if !self.is_heavy(now) {
            light.count += 1;
        }
    }

    /// Records a heavy request, whose time counts from `now` to the last call of
    /// [`restart_pause`](Self::restart_pause). Without such a call it counts as very long.
    pub fn note_heavy(&mut self, light: &LightRequests, now: Instant) {
        if self.pause.is_some() || self.competes(light, now) {
            self.pause = Some(Pause::new(now, MAX_PAUSE));
        }
        self.last_heavy = Some(light.mark(now));
    }

    /// Begins the pause anew, because the server has worked on the heavy request until `now`.
    #[inline]
    pub fn restart_pause(&mut self, now: Instant) {
        if let (Some(pause), Some(heavy)) = (&mut self.pause, self.last_heavy) {
            *pause = Pause::new(now, MAX_PAUSE.min(now - heavy.time));
        }
    }

    /// Whether the connection is heavy, and light requests have come since its last heavy one.
    pub fn competes(&self, light: &LightRequests, now: Instant) -> bool {
        self.is_heavy(now) && (self.last_heavy).is_some_and(|it| it.light_count < light.count)
    }

    /// Whether the connection's next request has to wait. The first call in a pause returns true.
    #[inline]
    pub fn is_paused(&mut self, light: &LightRequests, now: Instant) -> bool {
        self.pause.take_if(|pause| !pause.lasts(light, now));
        self.pause.is_some()
    }

    /// Whether the connection has had a heavy request recently.
    #[inline]
    pub fn is_heavy(&self, now: Instant) -> bool {
        self.last_heavy
            .is_some_and(|it| now - it.time < HEAVY_PERIOD)
    }
}

impl Pause {
    fn new(since: Instant, length: Duration) -> Self {
        Self {
            since,
            length,
            busy_until: None,
        }
    }

    fn lasts(&mut self, light: &LightRequests, now: Instant) -> bool {
        let Some(busy) = &mut self.busy_until else {
            // The others may have been quiet only because they waited.
            let grace = MAX_GAP.min(self.length / GRACE_DIVISOR);
            self.busy_until = Some(light.mark(now.max(self.since) + grace));
            return true;
        };
        let requests = u32::try_from(light.count - busy.light_count).unwrap_or(u32::MAX);
        *busy = light.mark((busy.time + REQUEST_TIME * requests).min(now + MAX_GAP));
        now < busy.time && now - self.since < self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause after a heavy request. `requests` gives the light ones in each microsecond of it.
    fn pause_us(heavy_us: u64, requests: impl Fn(u64) -> u64) -> u64 {
        let (light, begin) = (&mut LightRequests::default(), Instant::now());
        let (mut heavy, other) = (Pace::default(), Pace::default());
        heavy.note_heavy(light, begin);
        other.note_request(light, begin);
        heavy.note_heavy(light, begin);
        heavy.restart_pause(begin + Duration::from_micros(heavy_us));
        let end = (0..100_000).find(|&us| {
            let now = begin + Duration::from_micros(heavy_us + us);
            (0..requests(us)).for_each(|_| other.note_request(light, now));
            !heavy.is_paused(light, now)
        });
        end.expect("every pause ends")
    }

    #[test]
    fn a_connection_pauses_only_after_repeated_heavy_requests_beside_other_clients() {
        let (light, now) = (&mut LightRequests::default(), Instant::now());
        let (mut heavy, other) = (Pace::default(), Pace::default());
        for (asks, pauses) in [(false, false), (true, false), (false, true)] {
            (if asks { heavy } else { other }).note_request(light, now);
            heavy.note_heavy(light, now);
            assert_eq!(heavy.is_paused(light, now), pauses);
        }
    }

    #[test]
    fn busy_clients_get_as_much_time_as_the_heavy_request_took() {
        let busy = |us| u64::from(us % 100 == 0);
        let pauses = [1000, 20_000, 900_000].map(|heavy_us| pause_us(heavy_us, busy));
        assert_eq!(pauses, [1000, 20_000, 50_000]);
    }

    #[test]
    fn time_that_the_others_do_not_use_returns_to_the_heavy_client() {
        for heavy_us in [500, 3000, 8000, 40_000] {
            let pause = pause_us(heavy_us, |us| u64::from(us % 300 == 0));
            assert!(pause <= heavy_us / 4, "{pause} us after {heavy_us} us");
        }
        let burst = |us| if us == 10 { 500 } else { 0 };
        assert_eq!(pause_us(40_000, burst), 1010);
    }
}
