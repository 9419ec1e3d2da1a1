//! A body in a mapped file, which is overwritten while its frame is partly written.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use ringraft_session::NodeId;

use super::flow::tiny_buffers;
use super::harness::{CLUSTER, World, listener};
use crate::{BodyBytes, Config, FrameBody, Lane, Net, RawSlice};

/// More than the sockets hold.
const LEN: usize = 500_000;

struct Mapped(*mut libc::c_void);

impl Mapped {
    fn of(file: &File) -> Self {
        let (anywhere, fd) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: the system chooses an unused address.
        let address =
            unsafe { libc::mmap(anywhere, LEN, libc::PROT_READ, libc::MAP_SHARED, fd, 0) };
        assert_ne!(address, libc::MAP_FAILED);
        Self(address)
    }
}

impl FrameBody for Mapped {
    fn body_bytes(&self) -> BodyBytes<'_> {
        // SAFETY: `self` keeps the mapping, which is read-only.
        BodyBytes::Volatile(unsafe { RawSlice::new(self.0.cast(), LEN) })
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to `self`, which nothing borrows any more.
        unsafe { libc::munmap(self.0, LEN) };
    }
}

#[test]
fn a_volatile_body_is_not_copied_and_its_change_harms_no_other_frame() {
    let path = std::env::temp_dir().join(format!("ringraft-volatile-{}", std::process::id()));
    let file = File::create_new(&path).expect("a new file");
    fs::remove_file(path).expect("it was just made");
    let fill = |byte| file.write_all_at(&vec![byte; LEN], 0).expect("room");
    fill(1);

    // A node with another body type takes the place of node 1.
    let mut world = World::connected(2, tiny_buffers);
    world.stop(1);
    let mut config = Config::new(CLUSTER, NodeId(1), 100);
    tiny_buffers(&mut config);
    let mut one = Net::new(config, listener()).expect("a valid configuration");
    one.set_peers(&[(NodeId(2), world.node(2).addr)]);
    let poll = |one: &mut Net<Mapped>, world: &World| {
        one.poll(world.now(), Some(Duration::ZERO), &mut |_| {})
            .expect("the poll works");
        one.flush();
    };
    world.until("it is up", |world| {
        poll(&mut one, world);
        one.connected(NodeId(2))
    });

    for (kind, body) in [(1, Some(Mapped::of(&file))), (2, None)] {
        one.send(NodeId(2), Lane::Bulk, kind, 0, b"", body)
            .expect("room");
    }
    one.flush();
    fill(2);
    world.until("both frames have arrived", |world| {
        poll(&mut one, world);
        world.node(2).kinds_from(1) == [1, 2]
    });
    let (_, _, body) = world.node(2).frames().next().expect("until says so");
    assert_eq!((body.len(), body[0], body[LEN - 1]), (LEN, 1, 2));
}
