//! Pipes: the directions of connections whose links have a capacity.
//!
//! ```text
//!  small lane ─┐
//!              ├─▶ kernel ─▶ queue of the link ─▶ bandwidth ─▶ half a round trip ─▶ peer
//!  bulk lane  ─┘
//! ```
//!
//! The lanes have the limits of `net/src/send_queue.rs`. A small frame overtakes only the bulk
//! frames that the kernel has not begun to take. Nothing is lost until the connection ends: a cut
//! only stops the bytes. The link is always used in full, as by a TCP without slow start.

use std::collections::VecDeque;

use net::SendError;

use crate::sim::network::repeats::Repeats;
use crate::sim::network::{Delivery, Frame, Packet, State};
use crate::types::NodeId;

/// The capacity of a link, in each direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkSpeed {
    pub(crate) bytes_per_second: u64,
    pub(crate) round_trip_us: u64,
    /// The bytes that wait in front of the bottleneck of a full link.
    pub(crate) queue_bytes: u64,
}

impl LinkSpeed {
    /// The time for which so many bytes occupy the link.
    pub(crate) fn time_us(self, bytes: u64) -> u64 {
        (bytes * 1_000_000).div_ceil(self.bytes_per_second)
    }
}

/// The totals of a pipe, over all of its connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The bytes of all frames that the kernel has taken.
    pub(crate) sent_bytes: u64,
    /// The part of them that is entries, chunks or forwarded commands.
    pub(crate) sent_body_bytes: u64,
    pub(crate) arrived_body_bytes: u64,
}

#[derive(Debug, Default)]
struct Lane {
    frames: VecDeque<Frame>,
    bytes: usize,
    max_frames: usize,
    max_bytes: usize,
}

impl Lane {
    fn has_capacity(&self, frame: &Frame) -> bool {
        self.frames.len() < self.max_frames && self.bytes + length(frame) <= self.max_bytes
    }

    fn push(&mut self, frame: Frame) {
        self.bytes += length(&frame);
        self.frames.push_back(frame);
    }

    fn pop(&mut self) -> Option<Frame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= length(&frame);
        Some(frame)
    }
}

fn length(frame: &Frame) -> usize {
    net::HEADER_BYTES + frame.head.len() + frame.body.len()
}

#[derive(Debug)]
pub(crate) struct Pipe {
    pub(crate) speed: LinkSpeed,
    pub(crate) traffic: Traffic,
    /// The connection that the frames belong to.
    epoch: Option<u64>,
    /// The small lane, then the bulk lane.
    lanes: [Lane; 2],
    /// See `net::Config::unsent_bytes`.
    unsent_bytes: u64,
    /// The frames that the kernel has taken, each with its time of arrival.
    taken: VecDeque<(u64, Frame)>,
    /// When the last of their bytes passes the bottleneck.
    drained_us: u64,
    arrived_frames: u64,
    cut_since_us: Option<u64>,
    /// The kernel has freed capacity in a lane, which wakes the sender's network thread.
    is_writable: bool,
    repeats: Repeats,
}

impl Pipe {
    fn new(speed: LinkSpeed, limits: &net::Config) -> Self {
        let lane = |max_frames, max_bytes| Lane {
            max_frames,
            max_bytes,
            ..Lane::default()
        };
        Self {
            speed,
            traffic: Traffic::default(),
            epoch: None,
            lanes: [
                lane(usize::MAX, limits.small_queue_bytes),
                lane(limits.bulk_queue_frames, limits.bulk_queue_bytes),
            ],
            unsent_bytes: limits.unsent_bytes.into(),
            taken: VecDeque::new(),
            drained_us: 0,
            arrived_frames: 0,
            cut_since_us: None,
            is_writable: false,
            repeats: Repeats::default(),
        }
    }

    /// The bytes in both lanes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.lanes[0].bytes + self.lanes[1].bytes
    }

    /// When the kernel takes the next frame.
    fn take_us(&self) -> u64 {
        if self.queued_bytes() == 0 || self.cut_since_us.is_some() {
            return u64::MAX;
        }
        self.drained_us.saturating_sub(self.queueing_us())
    }

    /// The time that every byte spends in the kernel and the queue of a full link.
    pub(crate) fn queueing_us(&self) -> u64 {
        self.speed
            .time_us(self.unsent_bytes + self.speed.queue_bytes)
    }

    fn arrival_us(&self) -> u64 {
        match (self.taken.front(), self.cut_since_us) {
            (Some((arrival_us, _)), None) => *arrival_us,
            _ => u64::MAX,
        }
    }

    pub(super) fn next_us(&self) -> u64 {
        self.take_us().min(self.arrival_us())
    }

    /// Passes frames to the kernel while it has capacity.
    fn write(&mut self, now_us: u64) {
        while self.take_us() <= now_us
            && let Some(frame) = self.lanes.iter_mut().find_map(Lane::pop)
        {
            let bytes = length(&frame) as u64;
            self.traffic.sent_bytes += bytes;
            self.traffic.sent_body_bytes += frame.body.len() as u64;
            self.drained_us = self.drained_us.max(now_us) + self.speed.time_us(bytes);
            let arrival_us = self.drained_us + self.speed.round_trip_us / 2;
            self.taken.push_back((arrival_us, frame));
        }
    }

    /// The next frame that has arrived.
    fn read(&mut self, now_us: u64) -> Option<Frame> {
        if now_us < self.arrival_us() {
            return None;
        }
        let (_, frame) = self.taken.pop_front()?;
        self.traffic.arrived_body_bytes += frame.body.len() as u64;
        self.arrived_frames += 1;
        self.repeats.note_arrival(&frame);
        Some(frame)
    }

    /// The bytes of the next frame that have arrived.
    fn arriving_bytes(&self, now_us: u64) -> usize {
        self.taken.front().map_or(0, |(arrival_us, frame)| {
            let left_us = arrival_us.saturating_sub(self.cut_since_us.unwrap_or(now_us));
            let left = left_us * self.speed.bytes_per_second / 1_000_000;
            length(frame).saturating_sub(left as usize)
        })
    }

    pub(super) fn set_cut(&mut self, is_cut: bool, now_us: u64) {
        if is_cut {
            self.cut_since_us.get_or_insert(now_us);
        } else if let Some(since_us) = self.cut_since_us.take() {
            self.drained_us += now_us - since_us;
            for (arrival_us, _) in &mut self.taken {
                *arrival_us += now_us - since_us;
            }
        }
    }

    /// Drops everything that belongs to the last connection.
    fn reset(&mut self, epoch: Option<u64>) {
        self.epoch = epoch;
        for lane in &mut self.lanes {
            lane.frames.clear();
            lane.bytes = 0;
        }
        self.taken.clear();
        self.drained_us = 0;
        self.repeats = Repeats::default();
    }
}

impl State {
    /// Gives every link this capacity. Frames then pass through pipes, whatever the conditions say.
    pub(crate) fn use_pipes(&mut self, speed: LinkSpeed, limits: &net::Config) {
        let count = self.channels.len();
        self.pipes = (0..count).map(|_| Pipe::new(speed, limits)).collect();
    }

    /// The pipe to `to` from `from`.
    pub(crate) fn pipe(&mut self, to: usize, from: usize) -> &mut Pipe {
        &mut self.pipes[to * self.hosts + from]
    }

    /// See `Lanes::bulk_bytes`. Without pipes no frame waits in a lane.
    pub(crate) fn bulk_bytes(&self, from: usize, id: NodeId) -> usize {
        let to = self.host_of(from, id);
        match to
            .and_then(|to| self.pipes.get(to * self.hosts + from))
            .map(|pipe| &pipe.lanes[1])
        {
            Some(lane) if lane.frames.len() == lane.max_frames => usize::MAX,
            lane => lane.map_or(0, |lane| lane.bytes),
        }
    }

    /// See `Lanes::received`. Without pipes a frame arrives at once.
    pub(crate) fn received(&self, to: usize, id: NodeId) -> (u64, usize) {
        let from = self.host_of(to, id);
        let pipe = from.and_then(|from| self.pipes.get(to * self.hosts + from));
        pipe.map_or((0, 0), |pipe| {
            (pipe.arrived_frames, pipe.arriving_bytes(self.now_us))
        })
    }

    /// Whether a lane of the host has got free capacity since the last call.
    pub(crate) fn take_writable(&mut self, host: usize) -> bool {
        let mut is_writable = false;
        for to in 0..self.hosts {
            is_writable |= std::mem::take(&mut self.pipe(to, host).is_writable);
        }
        is_writable
    }

    pub(super) fn send_through_pipe(
        &mut self,
        (to, from): (usize, usize),
        epoch: u64,
        bulk: bool,
        frame: Frame,
    ) -> Result<(), SendError> {
        let (now_us, lane) = (self.now_us, usize::from(bulk));
        if self.pipe(to, from).epoch != Some(epoch) {
            return Ok(()); // The connection has ended; the sender does not know yet.
        }
        if !self.pipe(to, from).lanes[lane].has_capacity(&frame) {
            self.counts.add("network: send queue full");
            return Err(SendError::Full);
        }
        self.pipe(from, to).repeats.note_answer(&frame);
        if let Some(repeat) = self.pipe(to, from).repeats.note_sent(&frame) {
            self.counts
                .add_many("network: bytes sent twice", repeat.bytes);
            if !repeat.was_requested && self.unrequested_repeat.is_none() {
                let (from, to) = (self.id_of(from), self.id_of(to));
                let facts = format!("at {now_us} us, n{from} sends n{to} {} again", repeat.span);
                self.unrequested_repeat = Some(facts);
            }
        }
        self.counts
            .add_many("network: bytes sent", length(&frame) as u64);
        let pipe = self.pipe(to, from);
        pipe.lanes[lane].push(frame);
        pipe.write(now_us);
        Ok(())
    }

    /// Moves the frames of all pipes to `to` on.
    pub(super) fn tick_pipes(&mut self, to: usize) {
        let now_us = self.now_us;
        for peer in 0..self.hosts {
            let connection = self.connection(to, peer);
            let (is_up, epoch) = (connection.up, connection.epoch);
            let pipe = self.pipe(to, peer);
            if pipe.epoch != is_up.then_some(epoch) {
                pipe.reset(is_up.then_some(epoch));
            }
            if pipe.take_us() <= now_us {
                pipe.is_writable = true;
                pipe.write(now_us);
            }
            while let Some(frame) = self.pipe(to, peer).read(now_us) {
                let packet = Packet::Frame(frame);
                self.notify(
                    to,
                    Delivery {
                        peer,
                        epoch,
                        packet,
                    },
                    now_us,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe that carries one byte in a microsecond.
    fn pipe() -> Pipe {
        let speed = LinkSpeed {
            bytes_per_second: 1_000_000,
            round_trip_us: 20_000,
            queue_bytes: 0,
        };
        let mut limits = net::Config::new(1, NodeId(1), 1);
        limits.unsent_bytes = 1_500;
        limits.bulk_queue_bytes = 2_000;
        Pipe::new(speed, &limits)
    }

    /// A frame of 1,000 bytes.
    fn frame(group: u32) -> Frame {
        Frame {
            group,
            kind: 0,
            is_small: false,
            head: Vec::new(),
            body: vec![0; 1_000 - net::HEADER_BYTES],
        }
    }

    /// The group and the millisecond of each frame that arrives.
    fn arrivals(pipe: &mut Pipe) -> Vec<(u32, u64)> {
        let mut arrivals = Vec::new();
        while pipe.next_us() < u64::MAX {
            let now_us = pipe.next_us();
            pipe.write(now_us);
            arrivals.extend(pipe.read(now_us).map(|frame| (frame.group, now_us / 1_000)));
        }
        arrivals
    }

    #[test]
    fn a_small_frame_overtakes_only_what_the_kernel_has_not_taken() {
        let mut pipe = pipe();
        for group in 1..=4 {
            assert!(pipe.lanes[1].has_capacity(&frame(group)));
            pipe.lanes[1].push(frame(group));
            pipe.write(0);
        }
        assert!(!pipe.lanes[1].has_capacity(&frame(5)));
        pipe.lanes[0].push(frame(9));
        assert_eq!(
            arrivals(&mut pipe),
            [(1, 11), (2, 12), (9, 13), (3, 14), (4, 15)]
        );
    }

    #[test]
    fn a_cut_delays_frames_and_loses_none() {
        let mut pipe = pipe();
        pipe.lanes[1].push(frame(1));
        pipe.write(0);
        pipe.set_cut(true, 5_000);
        assert_eq!(arrivals(&mut pipe), []);
        pipe.set_cut(false, 105_000);
        assert_eq!(arrivals(&mut pipe), [(1, 111)]);
    }
}
